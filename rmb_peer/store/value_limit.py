"""Whether Redis accepts a value of some size. For a larger one it closes the connection, failing other commands too."""

from redis import exceptions

from rmb_peer.store.client import StoreClient
from rmb_peer.store.errors import StoreCause, store_cause

ALWAYS_BYTES = 1024 * 1024
"""The lowest `proto-max-bulk-len` that Redis allows."""

TOO_LARGE = "it is larger than the `proto-max-bulk-len` of the receiver's Redis"

_NO_KEY = "rmb:probe"
"""A key that never exists."""


async def accepts_value(store: StoreClient, size_bytes: int) -> bool:
    """Return whether Redis accepts a value of this size; true if that cannot be found out.

    GETBIT applies the same limit to its offset. It needs no memory, and hosted servers that deny CONFIG allow it.

    Raises:
        exceptions.ConnectionError, TimeoutError: Redis is unavailable.
    """
    if size_bytes <= ALWAYS_BYTES:
        return True
    try:
        await store.call(("GETBIT", _NO_KEY, 8 * size_bytes - 1))
    except exceptions.ResponseError as error:
        return store_cause(error) is not StoreCause.OUT_OF_RANGE
    return True

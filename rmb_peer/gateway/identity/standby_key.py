"""The check that a standby has a key of the twin that its Redis database belongs to.

Otherwise a takeover would send one site's messages in the name of another. Keys may still differ, as during a rotation.
"""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

from redis.exceptions import RedisError

from rmb_peer.protocol.errors import OtherError
from rmb_peer.protocol.twin import Twin
from rmb_peer.queues import keys
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.persistent_cache import decode_twin
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.lease import LEASE_S
from rmb_peer.store.library import open_redis

OpenRegistry = Callable[[], AbstractAsyncContextManager[Registry]]


class KeyCheck:
    """Compares a key with the record that the last active gateway stored. Only an unknown key needs the registry."""

    def __init__(self, store: StoreClient, account: bytes, open_registry: OpenRegistry) -> None:
        self._store = store
        self._account = account
        self._open_registry = open_registry
        self._has_passed = False

    async def obstacle(self) -> str | None:
        """Return why the key cannot be checked now; `None` if it fits, or if no gateway has used the database.

        Raises:
            OtherError: the key is not one of that twin's.
            exceptions.RedisError: Redis is unavailable.
        """
        if self._has_passed or (stored := decode_twin(await self._store.call(("GET", keys.OWN_RECORD)), None)) is None:
            return None
        if not self._fits(stored):
            try:
                async with self._open_registry() as registry:
                    current = await registry.get(stored.id)
            except RegistryUnavailable as error:
                return f"the registry must confirm that this key is one of twin {stored.id}: {error.detail}"
            if current is None or not self._fits(current):
                raise OtherError(
                    f"this Redis database belongs to twin {stored.id}, and the registry does not list this key for it: "
                    "give all gateways the same key. To change the twin, stop them and start one without --standby"
                )
        self._has_passed = True
        await self._store.close()
        return None

    def _fits(self, twin: Twin) -> bool:
        return self._account in (twin.account, *(working.key for working in twin.keys))


async def own_twin(url: str, account: bytes, open_registry: OpenRegistry, label: str, may_register: bool) -> int | None:
    """Return the twin id with which a gateway would start, or `None` if it would register. Nothing is written.

    Args:
        url: the gateway's Redis, whose copy of the record serves while the registry is unavailable.
        account: the gateway's key.
        open_registry, label: the gateway's registry, and the string that identifies it in that copy.
        may_register: whether the gateway may create its record.

    Raises:
        LocalError: it could not start, or would give the site another twin id.
    """
    try:
        async with open_registry() as registry:
            twin = await registry.get_by_account(account)
    except RegistryUnavailable:
        if (twin := decode_twin(await _stored_record(url), label)) is None:
            raise
    if twin is not None:
        return twin.id
    stored = await _stored_record(url)
    if not may_register or decode_twin(stored, label) != decode_twin(stored, None):
        raise OtherError("its registry has no twin with this key")
    return None


async def _stored_record(url: str) -> bytes | None:
    store = StoreClient(StoreAddress.of(open_redis(url)), answer_s_max=LEASE_S / 4)
    try:
        record: bytes | None = await store.call(("GET", keys.OWN_RECORD))
    except RedisError:
        return None  # the standby reports that by itself
    finally:
        await store.close()
    return record

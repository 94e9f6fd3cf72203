"""Offline validation of a registry URL or file."""

from collections.abc import Sequence

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.registry.base import RegistryUnavailable
from rmb_peer.registry.opening import open_registry


async def check_registry(url: str, relays: Sequence[str] = ()) -> None:
    """Validate a registry URL, and for `file:` also the file's content. Makes no network request.

    Raises:
        BadRequest: the URL or the file is invalid.
    """
    registry = open_registry(url, relays=relays)
    try:
        if url.lower().startswith("file:"):
            await registry.get(1)
    except RegistryUnavailable as error:
        raise BadRequest(error.detail) from None
    finally:
        await registry.close()

"""Offline validation of a registry URL or file."""

from collections.abc import Sequence

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.opening import open_registry
from rmb_peer.registry.urls import network_key_of, scheme_of


async def check_registry(url: str, relays: Sequence[str] = ()) -> None:
    """Validate a registry URL, and for `file:` also the file's content. Makes no network request.

    Raises:
        BadRequest: the URL or the file is invalid.
    """
    if relays and (scheme_of(url) == "relay" or network_key_of(url)):  # to open these would load an HTTP client
        for relay in relays:
            relay_of_url(relay)
        return
    registry = open_registry(url, relays=relays)
    try:
        if url.lower().startswith("file:"):
            await registry.get(1)
    except RegistryUnavailable as error:
        raise BadRequest(error.detail) from None
    finally:
        await registry.close()

"""The factory that opens a registry by URL. Each backend is imported only when it is used."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import unquote, urlsplit

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.registry.base import Registry
from rmb_peer.registry.urls import HOW_TO_CHOOSE, network_key_of, scheme_of

if TYPE_CHECKING:
    from rmb_peer.registry.credentials import Credentials
    from rmb_peer.registry.tfchain.registry import TfchainRegistry


def open_registry(
    url: str,
    *more: str,
    relays: Sequence[str] = (),
    at_once: bool = False,
    credentials: "Credentials | None" = None,
    metered: bool = False,
) -> Registry:
    """Return the registry for a URL. It reads or connects only on first use.

    Args:
        url: `file:PATH` (TOML or JSON), `http(s)://host[:port][/registry/v1]`, `ws(s)://host[:port]` (a tfchain node),
            `memory:` (empty and private to this object), `relay:` for the first registry that one of `relays`
            advertises, or `network:KEY` for the named network that `relays` are in.
        more: further nodes of the same chain.
        relays: `ws://` or `wss://` URLs; their copies of a relay-hosted registry are used while it is offline.
        at_once: make `watch` of a relay-hosted registry report all changes without a pause, as other relays need.
        credentials: for a relay-hosted registry that requires authentication.
        metered: make `watch` of a relay-hosted registry or of tfchain poll rarely, to save traffic.

    Raises:
        BadRequest: the URL is not a supported registry URL.
    """
    scheme = scheme_of(url)
    if scheme in ("ws", "wss"):
        return open_tfchain(url, *more, metered=metered)
    if more:
        raise BadRequest(f"several registries are given, and only tfchain has several nodes: {HOW_TO_CHOOSE}")
    if scheme == "file":
        from rmb_peer.registry.file import FileRegistry

        return FileRegistry(_path(url))
    if scheme in ("http", "https"):
        from rmb_peer.registry.change_feed import HELD_BACK_S, METERED_POLL_S
        from rmb_peer.registry.relay_hosted import RelayHostedRegistry

        if metered:
            hosted = RelayHostedRegistry(url, poll_s=METERED_POLL_S, credentials=credentials, routine=False)
        else:
            hosted = RelayHostedRegistry(
                url, held_back_s=HELD_BACK_S, background=not at_once, credentials=credentials, routine=at_once
            )
        hosted.hosts.use_copies(relays)
        return hosted
    if (key := network_key_of(url)) is not None:
        from rmb_peer.registry.network.registry import NetworkRegistry

        return NetworkRegistry(key, relays, credentials=credentials, metered=metered)
    if scheme == "memory":
        from rmb_peer.registry.memory import MemoryRegistry

        return MemoryRegistry()
    if scheme == "relay":
        from rmb_peer.registry.discovered import DiscoveredRegistry

        return DiscoveredRegistry(relays, opener=partial(open_registry, credentials=credentials, metered=metered))
    raise BadRequest(f"{url[:200]!r} is not a registry: {HOW_TO_CHOOSE}")


def open_tfchain(*urls: str, metered: bool = False) -> "TfchainRegistry":
    """Return a `TfchainRegistry` for these node URLs; beyond `Registry`, it can create and list twins.

    Raises:
        BadRequest: a URL is invalid.
    """
    from rmb_peer.registry.tfchain.registry import TfchainRegistry

    return TfchainRegistry(urls, metered=metered)


def _path(url: str) -> Path:
    """Return the path in a `file:PATH`, `file:///PATH` or `file://localhost/PATH` URL."""
    rest = url.partition(":")[2]
    if rest.startswith("//"):
        parts = urlsplit(url)
        if parts.netloc not in ("", "localhost"):
            raise BadRequest(f"{url[:200]!r} names a file on another machine: expected file:PATH or file:///PATH")
        rest = unquote(parts.path)
    if not rest or "\0" in rest:
        raise BadRequest(f"{url[:200]!r} names no file: expected file:PATH or file:///PATH")
    return Path(rest).expanduser()

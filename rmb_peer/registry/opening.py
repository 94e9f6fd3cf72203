"""Opens the registry that a URL names. Each backend is imported only when it is used."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import unquote, urlsplit

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.registry.base import Registry
from rmb_peer.registry.urls import HOW_TO_CHOOSE, scheme_of
from rmb_peer.runtime.former_names import keep_former_names

keep_former_names(__name__)

if TYPE_CHECKING:
    from rmb_peer.registry.credentials import Credentials
    from rmb_peer.registry.tfchain.registry import TfchainRegistry


def open_registry(
    url: str, *more: str, relays: Sequence[str] = (), at_once: bool = False, credentials: "Credentials | None" = None
) -> Registry:
    """The registry behind a URL. Nothing is read or connected before it is used.

    Args:
        url: `file:PATH` (TOML or JSON), `http(s)://host[:port][/registry/v1]`, `ws(s)://host[:port]` (a node of
            tfchain), `memory:` (empty and private to this object), or `relay:` for the registry that the first
            answering one of `relays` offers.
        more: further nodes of the same chain.
        relays: `ws://` or `wss://` URLs; only `relay:` uses them.
        at_once: whether `watch` of a registry that a relay hosts hears of changes at once, as other relays need it.
        credentials: for a registry of a relay that is closed to strangers.

    Raises:
        BadRequest: the URL names no registry that we can open; the text says what can be.
    """
    scheme = scheme_of(url)
    if scheme in ("ws", "wss"):
        return open_tfchain(url, *more)
    if more:
        raise BadRequest(f"several registries are given, and only tfchain has several nodes: {HOW_TO_CHOOSE}")
    if scheme == "file":
        from rmb_peer.registry.file import FileRegistry

        return FileRegistry(_path(url))
    if scheme in ("http", "https"):
        from rmb_peer.registry.relay_hosted import HELD_BACK_S, RelayHostedRegistry

        return RelayHostedRegistry(url, held_back_s=HELD_BACK_S if at_once else 0, credentials=credentials)
    if scheme == "memory":
        from rmb_peer.registry.memory import MemoryRegistry

        return MemoryRegistry()
    if scheme == "relay":
        from rmb_peer.registry.discovered import DiscoveredRegistry

        return DiscoveredRegistry(relays, opener=lambda offered: open_registry(offered, credentials=credentials))
    raise BadRequest(f"{url[:200]!r} is not a registry: {HOW_TO_CHOOSE}")


def open_tfchain(*urls: str) -> "TfchainRegistry":
    """The chain behind some nodes, with what it can do besides the contract.

    Raises:
        BadRequest: one of the URLs is no node's.
    """
    from rmb_peer.registry.tfchain.registry import TfchainRegistry

    return TfchainRegistry(urls)


def _path(url: str) -> Path:
    """The path of `file:PATH`, `file:///PATH` or `file://localhost/PATH`."""
    rest = url.partition(":")[2]
    if rest.startswith("//"):
        parts = urlsplit(url)
        if parts.netloc not in ("", "localhost"):
            raise BadRequest(f"{url[:200]!r} names a file on another machine: expected file:PATH or file:///PATH")
        rest = unquote(parts.path)
    if not rest or "\0" in rest:
        raise BadRequest(f"{url[:200]!r} names no file: expected file:PATH or file:///PATH")
    return Path(rest).expanduser()

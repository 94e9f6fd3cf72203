"""Parsing of registry URLs."""

import re
from dataclasses import dataclass
from urllib.parse import urlsplit

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import relay_of_url

SHARED_FEED_PREFIX = "px:"
"""Prefix that marks a registry's change log as replicated. The log numbers all changes to twin records.

The log's name is this prefix plus the id of the px cluster that replicates the registry. All replicas give a change the
same sequence number.
"""

REGISTRY_PATH = "/registry/v1"
"""The URL path under which a relay serves its registry."""

WELL_KNOWN_PATH = "/.well-known/rmb"
"""The path at which a relay advertises its capabilities and registry."""

HOW_TO_CHOOSE = "name a registry with --registry, as https://host or file:PATH, or nodes of tfchain with --substrate"
"""The hint appended to every error about an unusable registry."""

NETWORK_PREFIX = "network:"
"""Prefix of the registry of a named network. The network's public key follows, in hex."""

_WS_SCHEMES = {"http": "ws", "https": "wss"}
_HTTP_SCHEMES = {"ws": "http", "wss": "https"}


def scheme_of(url: str) -> str:
    """Return the scheme of a URL, in lower case."""
    return url.partition(":")[0].lower()


def network_url(key: bytes) -> str:
    """Return the registry URL of the network with this public key."""
    return NETWORK_PREFIX + key.hex()


def network_key_of(url: str | None) -> bytes | None:
    """Return the key in a URL `network:KEY`; `None` for any other registry.

    Raises:
        BadRequest: the key is malformed.
    """
    if url is None or not url.lower().startswith(NETWORK_PREFIX):
        return None
    if not re.fullmatch("[0-9a-fA-F]{64}", key := url[len(NETWORK_PREFIX) :]):
        raise BadRequest(f"{url[:200]!r} is not a network: expected network: and 64 hex digits, as `join` writes it")
    return bytes.fromhex(key)


@dataclass(frozen=True, slots=True)
class RegistryUrl:
    """The parsed URL of a relay-hosted registry.

    Attributes:
        base: the URL of its REST API, to which paths such as `/twins` are appended; without a trailing slash.
        audience: the registry's name in signed requests: `host`, or `host:port` if the port is not the scheme's
            default.
    """

    base: str
    audience: str


def parse_registry_url(url: str) -> RegistryUrl:
    """Parse `http(s)://host[:port][/registry/v1]`; a reverse proxy may add a path prefix before `/registry/v1`.

    Raises:
        BadRequest: the URL has another form.
    """
    expected = BadRequest(f"{url[:200]!r} is not a registry URL: expected http(s)://host[:port], file:PATH or relay:")
    try:
        parts = urlsplit(url)
        scheme = _WS_SCHEMES[parts.scheme]
        audience = relay_of_url(f"{scheme}://{parts.netloc}")
    except (ValueError, KeyError, BadRequest):
        raise expected from None
    if "@" in parts.netloc or parts.query or parts.fragment or not parts.path.isascii():
        raise expected
    path = parts.path.rstrip("/") or REGISTRY_PATH
    if not path.endswith(REGISTRY_PATH):
        raise expected
    return RegistryUrl(f"{parts.scheme}://{audience}{path}", audience)


def http_of_relay(relay_url: str) -> str:
    """Convert a relay's `ws://` or `wss://` URL to its `http://` or `https://` origin.

    Raises:
        BadRequest: it is not a `ws://` or `wss://` URL with a host.
    """
    name = relay_of_url(relay_url)
    return f"{_HTTP_SCHEMES[urlsplit(relay_url).scheme]}://{name}"

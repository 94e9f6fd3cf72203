"""Validation of command names (which become Redis keys), topic names and relay names (spec rmb 7.2, 10.6)."""

import re
from functools import lru_cache
from ipaddress import IPv6Address
from urllib.parse import urlsplit

from rmb_peer.protocol.errors import BadRequest, CommandRefused

COMMAND_CHARS_MAX = 255
"""Maximum length of a command name, in characters. The names in the existing RMB network are far shorter."""

TOPIC_BYTES_MAX = 255
"""Maximum size of a topic name in UTF-8."""

RELAYS_MAX = 4
"""Maximum number of relays per gateway (spec rmb 7.3)."""

RELAY_CHARS_MAX = 253
"""Maximum length of a relay name: that of a DNS name (RFC 1035)."""

BUILTIN_PREFIX = "rmb."
"""Prefix of the commands that a gateway handles itself (spec rmb 5.8)."""

TOPIC_COMMAND = "rmb.topic"
"""The command that carries pub/sub topic messages between gateways.

There may be hundreds per second, so the gateway's per-message event log (its journal) omits them.
"""

TOPIC_DATA_COMMAND = "rmb.topic.data"
"""The command that fetches the large payload of a topic message."""

DURABLE_COMMAND = "rmb.durable"
"""The command that carries durable messages between gateways. The journal omits its probes of offline twins."""

HTTP_SCHEMA = "application/vnd.rmb.http"
"""The content type of the HTTP requests and responses that travel between gateways."""

CONNECTION_SCHEMA = "application/vnd.rmb.connection"
"""The content type of the request that opens a connection, and of its response."""

STREAM_UID_PREFIX = "rmb-stream:"
"""Precedes the request's uid in the envelopes that carry a streamed response. The journal omits them, too."""

_RESERVED = ("system", "backlog")
_UNUSABLE = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")  # control characters and lone surrogates
_LABEL = r"[a-z0-9_](?:[a-z0-9_-]*[a-z0-9_])?"  # RFC 1123, plus `_` for container names
_RELAY = re.compile(rf"(?P<host>{_LABEL}(?:\.{_LABEL})*|\[(?P<ipv6>[0-9a-f:]+)\])(?P<port>:[1-9][0-9]{{0,4}})?")
_PORT_MAX = 65535
_ON_TFCHAIN = re.compile(r"[a-z0-9.-]+")

NEED_WORKER = "need-worker"
"""The tag that asks the receiving gateway for an error if no worker is there to take the request."""

FAIL_FAST = "fail-fast"
"""Tag that makes relays reject a message immediately if the destination is offline (spec rmb 6.6)."""

BULK_UID_PREFIX = "rmb-durable-bulk-"
PIECE_UID_PREFIX = "rmb-piece-"
"""The uid prefixes of the batches of a busy durable queue, and of the requests for pieces of a topic's payload.

Other messages overtake them, and their senders repeat them if they are lost; see `link/flows.py`.
"""


@lru_cache(maxsize=256)
def check_command(command: str) -> None:
    """Check that a command name is safe to use in the Redis key `msgbus.<command>`.

    Raises:
        CommandRefused: it is empty, too long, contains control characters or lone surrogates, or names a gateway queue.
    """
    if not command:
        raise CommandRefused("command refused: it is empty")
    if len(command) > COMMAND_CHARS_MAX:
        raise CommandRefused(f"command refused: longer than {COMMAND_CHARS_MAX} characters")
    if _UNUSABLE.search(command):
        raise CommandRefused("command refused: it contains control characters")
    if command.split(".", 1)[0] in _RESERVED:
        raise CommandRefused(f"command refused: '{command}' names a queue of the gateway itself")


def check_topic(name: str) -> None:
    """Validate a topic name.

    Raises:
        BadRequest: it is empty, too long, or contains control characters or lone surrogates.
    """
    if _UNUSABLE.search(name):
        raise BadRequest("a topic name must not contain control characters")
    if not 0 < len(name.encode()) <= TOPIC_BYTES_MAX:
        raise BadRequest(f"a topic name must be 1 to {TOPIC_BYTES_MAX} bytes long")


def normalize_relay(name: str) -> str:
    """Return the canonical form of a relay name, as stored in records: lower-case `host` or `host:port`.

    Internationalised names must be in ASCII form (`xn--…`), a trailing dot is not allowed, and IPv6 addresses need
    brackets.

    Raises:
        BadRequest: the name is invalid.
    """
    text = name.strip()
    # ASCII first: `lower()` turns some other letters, such as the Kelvin sign, into ASCII ones.
    match = _RELAY.fullmatch(text.lower()) if len(text) <= RELAY_CHARS_MAX and text.isascii() else None
    try:
        if match is None or int((match["port"] or ":1")[1:]) > _PORT_MAX:
            raise ValueError
        host = match["host"] if match["ipv6"] is None else f"[{_ipv6(match['ipv6'])}]"
    except ValueError:
        raise BadRequest(
            f"{name[:80]!r} is not a relay: expected host or host:port (ASCII, no dot at the end)"
        ) from None
    return host + (match["port"] or "")


def _ipv6(text: str) -> str:
    address = IPv6Address(text)
    if address.ipv4_mapped is not None:  # Python versions format these differently, which would break signatures
        raise ValueError
    return str(address)


def relay_set(names: list[str] | tuple[str, ...]) -> frozenset[str]:
    """Normalise relay names and remove duplicates.

    Raises:
        BadRequest: a name is invalid, or there are too many.
    """
    relays = frozenset(normalize_relay(name) for name in names)
    if len(relays) > RELAYS_MAX:
        raise BadRequest("the number of relays should not exceed 4")
    return relays


def relay_of_url(url: str) -> str:
    """Return the canonical relay name for a WebSocket URL: the host, plus the port unless it is the default.

    Raises:
        BadRequest: the URL is not `ws://` or `wss://`, has no host, or contains credentials.
    """
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        parts = None
    if parts is None or parts.scheme not in ("ws", "wss") or not parts.hostname or "@" in parts.netloc:
        shown = repr(url[:80]) if "@" not in url else "the given value"  # it may contain a password
        raise BadRequest(f"{shown} is not a relay URL: expected ws://host[:port] or wss://host[:port]")
    host = f"[{parts.hostname}]" if "[" in parts.netloc else parts.hostname
    own_port = 443 if parts.scheme == "wss" else 80
    return normalize_relay(host if port in (None, own_port) else f"{host}:{port}")


def plain_relay_url(url: str) -> str:
    """Rebuild a relay's URL from its checked scheme, host and port, or raise `BadRequest`.

    `relay_of_url` ignores paths, line breaks and leading control characters, so it does not make a URL safe to use.
    """
    name = relay_of_url(url)
    parts = urlsplit(url)
    port = "" if parts.port is None else f":{parts.port}"
    return f"{parts.scheme}://{name.removesuffix(port)}{port}"


def join_relays(relays: frozenset[str]) -> str:
    """Format relay names for tfchain: sorted and joined by `_` (spec rmb 7.2).

    Raises:
        BadRequest: the chain would reject or misread a name, such as one with a port or a `_`.
    """
    for relay in sorted(relays):
        if not _ON_TFCHAIN.fullmatch(relay):
            raise BadRequest(f"{relay!r} cannot be stored on tfchain: expected a host of letters, digits, - and dots")
    return "_".join(sorted(relays))


def split_relays(text: str) -> frozenset[str]:
    """Parse tfchain's `_`-separated relay list, ignoring order, case and duplicates."""
    return frozenset(part for part in text.lower().split("_") if part)

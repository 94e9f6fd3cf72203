"""The messages by which a relay tells a site, on its open WebSocket, that a channel of the directory has changed.

Each is the payload of an unsolicited pong, which a peer that does not know it ignores (RFC 6455, 5.5.3).
"""

import re

_FOLLOW = re.compile(rb"follow ([!-~]{1,100})")
_DIGEST = re.compile(rb"digest ([!-~]{1,100}) (\d{1,15})")


def encode_follow(channel: str) -> bytes:
    """Return the request for a channel's digest, now and after each change. That for `all` ends earlier requests."""
    return f"follow {channel}".encode()


def read_follow(payload: bytes) -> str | None:
    """Return the channel that a pong asks for; `None` for any other pong."""
    return match[1].decode() if (match := _FOLLOW.fullmatch(payload)) else None


def encode_digest(channel: str, digest: int) -> bytes:
    """Return the announcement of a channel's digest."""
    return f"digest {channel} {digest}".encode()


def read_digest(payload: bytes) -> tuple[str, int] | None:
    """Return the channel and digest that a pong announces; `None` for any other pong."""
    return (match[1].decode(), int(match[2])) if (match := _DIGEST.fullmatch(payload)) else None

"""Parsers for the replies in which a Redis server describes itself. No I/O."""

from typing import Any

QUEUED_FRACTION = 0.8
"""The part of `maxmemory` that received messages may fill by default. The rest lets Redis go on."""


def fields_of(reply: Any) -> dict[Any, Any]:
    """Return a reply of names and values, such as that to HELLO, as a dictionary."""
    return reply if isinstance(reply, dict) else dict(zip(reply[::2], reply[1::2], strict=False))


def info_of(text: bytes) -> dict[str, str]:
    """Parse an INFO reply into a dictionary."""
    lines = (line.partition(":") for line in text.decode(errors="replace").splitlines())
    return {name: value for name, separator, value in lines if separator}

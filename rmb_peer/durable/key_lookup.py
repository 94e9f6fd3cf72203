"""Lookup of the sent durable messages that have no outcome yet, by their key or `ref`.

Redis has no index of those. A script reads the records in short steps, and never returns a payload.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from rmb_peer.durable import keys
from rmb_peer.durable.base import MessageId
from rmb_peer.durable.scripts import lua

_PAGE = lua("key_lookup.lua")


class SentMessage(NamedTuple):
    """A message that waits here for `site`, or that `site` has not finished. `key` and `reference` may be empty."""

    uid: str
    key: str
    reference: str
    site: str


def unfinished(call: Callable[..., Any], texts: Callable[[], Sequence[bytes]]) -> Iterator[SentMessage]:
    """Yield the messages whose record may contain one of `texts`, some possibly twice.

    `call` runs a Redis command. `texts` is asked before each step, and ends the search by returning nothing.
    """
    # In the order in which a message moves, so that it cannot slip through.
    for members, prefix in ((keys.INDEX, keys.MESSAGE_PREFIX), (keys.AWAITED_DEADLINES, keys.AWAITED_PREFIX)):
        cursor = None
        while cursor != b"0" and (wanted := texts()):
            cursor, *rows = call("EVAL", _PAGE, 1, members, prefix, cursor or 0, *wanted)
            for member, *names in rows:
                uid, key, reference = (name.decode(errors="replace") for name in names)
                site = MessageId.parse(member).site if members == keys.INDEX else member.split()[0].decode()
                yield SentMessage(uid, key, reference, site)


def as_field(value: bytes) -> bytes:
    """Return the bytes that a record contains if one of its fields has exactly this value."""
    size = len(value)
    return (bytes([size]) if size < 128 else bytes([size % 128 + 128, size // 128 % 128])) + value

"""Read-only views of the waiting durable messages, for status and command-line tools."""

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from rmb_peer.durable import keys
from rmb_peer.durable.base import MessageId
from rmb_peer.durable.lanes import Lane, explained
from rmb_peer.durable.scripts import lua

Call = Callable[..., Awaitable[Any]]
"""A function that runs one Redis command, given as its words, and returns the reply with strings as bytes."""

_PAGE = lua("backlog_page.lua")

_DEADLINES = lua("backlog_deadlines.lua")


class Progress(NamedTuple):
    """How much of a message's file the receiver has acknowledged."""

    uid: str
    sent_bytes: int
    size_bytes: int

    @classmethod
    def parse(cls, stored: bytes | None) -> "Progress | None":
        """Read the field `progress` of a queue's state."""
        if not stored:
            return None
        uid, sent_bytes, size_bytes = stored.decode().split()
        return cls(uid, int(sent_bytes), int(size_bytes))


class Backlog(NamedTuple):
    """The messages that wait for one destination.

    Attributes:
        destination: a twin id, or a site name that was not resolved when the messages were accepted.
        oldest_s: the Unix time at which the oldest was accepted.
        error: why they wait, such as "the destination is offline"; `None` while they are being delivered. Of
            several queues, it is that of the oldest one that has an error, or that is refused.
        file_bytes: the size of their files, which `size_bytes` does not include.
        file_sent_bytes: how much of those files the destination has.
        is_refused: the destination is online, and takes no messages until an operator acts.
    """

    destination: int | str
    messages: int
    size_bytes: int
    oldest_s: int
    error: str | None
    file_bytes: int = 0
    file_sent_bytes: int = 0
    is_refused: bool = False


class WaitingMessage(NamedTuple):
    """A message in one destination's queue.

    Attributes:
        accepted_s, deadline_s: the Unix times at which it was accepted, and at which its `keep` ends.
        ahead: the number of messages before it.
        sent: whether it has been sent without an acknowledgement, and so may have arrived.
        error: as in `Backlog`.
        file: `None` if it has no file.
    """

    uid: str
    destination: int | str
    accepted_s: int
    deadline_s: float
    ahead: int
    sent: bool
    error: str | None
    file: Progress | None = None


async def read_backlog(call: Call) -> list[Backlog]:
    """Return the waiting messages by destination, the oldest first. It takes one call per 500 destinations."""
    found = {}
    cursor = 0
    while await call("EXISTS", keys.DESTINATIONS):
        cursor, rows = await call("EVAL", _PAGE, 1, keys.DESTINATIONS, cursor, keys.QUEUE_PREFIX, keys.STATE_PREFIX)
        for messages, size_bytes, oldest, progress, refused, *state in rows:
            if oldest:
                first = MessageId.parse(oldest)
                error = _reason(first, *state)
                sent_bytes = begun.sent_bytes if (begun := Progress.parse(progress)) else 0
                one = Backlog(_destination(first), messages, int(size_bytes), first.accepted_s, error)
                is_refused = bool(error) and refused == b"1"
                found[first.destination] = one._replace(file_sent_bytes=sent_bytes, is_refused=is_refused)
        if not int(cursor):
            break
    merged: dict[int | str, Backlog] = {}
    for one in sorted(found.values(), key=lambda backlog: backlog.oldest_s):
        if (older := merged.get(one.destination)) is not None:
            messages = older.messages + one.messages
            size_bytes = older.size_bytes + one.size_bytes
            sent_bytes = older.file_sent_bytes + one.file_sent_bytes
            cause = one if not older.error or one.is_refused > older.is_refused else older
            one = older._replace(messages=messages, size_bytes=size_bytes, file_sent_bytes=sent_bytes)
            one = one._replace(error=cause.error, is_refused=cause.is_refused)
        merged[one.destination] = one
    sizes = await call("HMGET", keys.FILE_BYTES, *merged) if merged else []
    return [one._replace(file_bytes=int(size or 0)) for one, size in zip(merged.values(), sizes, strict=True)]


async def read_lifetimes(call: Call) -> dict[int | str, list[tuple[float, float]]]:
    """Return, by destination, the Unix times at which messages were accepted and expire.

    It reads the oldest message of each queue, and the 500 messages that expire first.
    """
    found: dict[int | str, list[tuple[float, float]]] = {}
    cursor = 0
    while True:
        cursor, rows = await call("EVAL", _DEADLINES, 2, keys.DESTINATIONS, keys.DEADLINES, cursor, keys.QUEUE_PREFIX)
        for message, deadline_s in zip(map(MessageId.parse, rows[::2]), map(float, rows[1::2]), strict=True):
            if deadline_s != keys.WITHDRAWN_SCORE:
                found.setdefault(_destination(message), []).append((message.accepted_s, deadline_s))
        if not int(cursor):
            return found


async def find_ids(call: Call, uid: str) -> list[MessageId]:
    """Return the ids of the waiting messages with this uid: a request's copies, or the responses to a request."""
    found = await call("ZRANGE", keys.INDEX, f"[{uid} ", f"({uid}!", "BYLEX")
    return [one for one in map(MessageId.parse, found) if one.uid == uid]


async def find_ids_at(call: Call, uid: str, site: str) -> list[MessageId]:
    """Like `find_ids`, for one destination. It does not read the copies for the other members of a group."""
    start = f"{uid} {site}"
    spans = ((f"[{start} ", f"({start}!"), (f"[{start}/", f"({start}0"))  # its first queue, and its other lanes
    found = [name for span in spans for name in await call("ZRANGE", keys.INDEX, *span, "BYLEX")]
    return [one for one in map(MessageId.parse, found) if one.uid == uid]


async def find_message(call: Call, uid: str) -> list[WaitingMessage]:
    """Return where the message with this uid waits: one item per destination, or none."""
    waiting = []
    for one in await find_ids(call, uid):
        queue = keys.QUEUE_PREFIX + one.destination
        member = str(one)
        order = await call("ZSCORE", queue, member)
        ahead = await call("ZRANK", queue, member)
        sent, *state = await call("HMGET", keys.STATE_PREFIX + one.destination, "sent", "error", "key", "shared")
        deadline_s = await call("ZSCORE", keys.DEADLINES, member)
        if deadline_s is not None and order is not None and ahead is not None:
            was_sent = float(order) <= int(sent or 0)
            error = _reason(one, *state)
            file = await _file_of(call, one)
            waiting.append(
                WaitingMessage(uid, _destination(one), one.accepted_s, float(deadline_s), ahead, was_sent, error, file)
            )
    return waiting


async def _file_of(call: Call, message: MessageId) -> Progress | None:
    if (counted := await call("HGET", keys.FILE_SIZES, str(message))) is None:
        return None
    begun = Progress.parse(await call("HGET", keys.STATE_PREFIX + message.destination, "progress"))
    return begun if begun and begun.uid == message.uid else Progress(message.uid, 0, int(counted.split()[0]))


def _destination(message: MessageId) -> int | str:
    return int(message.site) if message.site.isdecimal() else message.site


def _reason(message: MessageId, error: bytes | None, key: bytes | None, shared: bytes | None) -> str | None:
    lane = Lane(key.decode(errors="replace"), bool(shared)) if key else None
    return explained(message.destination, lane, error.decode(errors="replace")) if error else None

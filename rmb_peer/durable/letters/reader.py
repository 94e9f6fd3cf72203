"""Reads a gateway's dead letters, and what decides whether they can be retried.

The gateway need not be running. Any value read may be corrupt.
"""

from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any, TypeVar, cast

from redis import Redis
from redis.exceptions import ResponseError

from rmb_peer.durable.backlog import Backlog, read_backlog
from rmb_peer.durable.letters.letter import Letter
from rmb_peer.durable.letters.stream import DeadStream
from rmb_peer.protocol.site_names import is_site_label
from rmb_peer.queues import keys
from rmb_peer.queues.dead.dead_totals import DeadTotals, read_totals
from rmb_peer.queues.scripts import lua
from rmb_peer.store.disk_alarm import is_alarm

T = TypeVar("T")

PAGE = 500
"""Number of entries per Redis command when reading or deleting large streams and sets in batches."""


class LetterReader:
    """A synchronous client for a gateway's Redis. `dead` changes the letters."""

    def __init__(self, redis: Redis) -> None:
        """Wrap a Redis client, which must not decode responses."""
        self._redis: Any = redis
        self.dead = DeadStream(redis)

    def call(self, *words: object) -> Any:
        """Send one Redis command and return its reply."""
        return self._redis.execute_command(*words)

    def run(self, function: Callable[..., Coroutine[Any, Any, T]], *arguments: object) -> T:
        """Run an async function without an event loop. It may await only its first argument, which is like `call`."""

        async def call(*words: object) -> Any:
            return self.call(*words)

        try:
            function(call, *arguments).send(None)
        except StopIteration as end:
            return cast(T, end.value)
        raise RuntimeError("the coroutine has suspended")

    def letters(self) -> Iterator[Letter]:
        """Yield all dead letters, oldest first, without those that are added meanwhile."""
        for entry, fields in self.dead.entries():
            yield _letter(entry, fields)

    def latest_letters(self, count: int) -> list[Letter]:
        """Return up to `count` of the newest dead letters with their content, oldest first; at most a few megabytes."""
        return [_letter(*entry) for entry in self.dead.latest(count)]

    def newest_letters(self, count: int) -> list[Letter]:
        """Return the newest `count` dead letters, newest first, with `raw` left empty.

        They are read one at a time, because each may be as large as a message.
        """
        found: list[Letter] = []
        before = "+"
        while len(found) < count and (rows := self._redis.xrevrange(keys.DEAD, before, "-", count=1)):
            found.append(replace(_letter(rows[0][0].decode(), rows[0][1]), raw=b""))
            before = f"({found[-1].id}"
        return found

    def letter(self, entry: str) -> Letter | None:
        """Return the dead letter with this stream id, or `None`."""
        try:
            rows = self._redis.xrange(keys.DEAD, entry, entry)
        except ResponseError:  # not a valid stream id
            return None
        return _letter(rows[0][0].decode(), rows[0][1]) if rows else None

    def dead_totals(self) -> DeadTotals:
        """Return the sizes and limits of the dead letters, and how many were dropped."""
        return self.run(read_totals)

    def site_names(self) -> dict[int, str]:
        """Return the site names that the gateway has verified, by twin id."""
        names = {twin: name.decode(errors="replace") for twin, name in self._redis.hgetall(keys.NAMES).items()}
        return {int(twin): name for twin, name in names.items() if twin.isdigit() and is_site_label(name)}

    def backlogs(self) -> list[Backlog]:
        """Return the number and size of the durable messages that wait for each destination."""
        return self.run(read_backlog)

    def is_disk_full(self) -> bool:
        """Return whether an embedded Redis rejects new messages because of its disk."""
        return is_alarm(int(self._memory_info().get("maxmemory", 0)))

    def _memory_info(self) -> dict[str, Any]:
        try:
            return dict(self._redis.info("memory"))
        except ResponseError:
            return {}

    def outbox_requests(self) -> Iterator[bytes]:
        """Yield the JSON of all requests in the outbox, oldest first."""
        return (raw for _, kind, raw in self._outbox_items() if kind == b"q")

    def _outbox_items(self) -> Iterator[tuple[str, bytes, bytes]]:
        for entry, fields in self._oldest_first(keys.OUTBOX):
            kind, raw = next(iter(fields.items()), (b"", b""))
            if kind in (b"Q", b"R"):  # a large item, stored under its own key
                kind = kind.lower()
                raw = self._large_item(entry)
            yield entry, kind, raw

    def _large_item(self, entry: str) -> bytes:
        try:
            return self._oldest_entry(keys.OUTBOX_LARGE_PREFIX + entry) or b""
        except ResponseError:  # the key is not a list
            return b""

    def _oldest_entry(self, name: str | bytes) -> bytes | None:
        """Read a list's oldest entry; an oversized one is shortened, if this login may check that."""
        with suppress(ResponseError):
            if (self._redis.memory_usage(name, samples=0) or 0) > keys.ENTRY_BYTES_MAX:
                return cast(bytes | None, self._redis.eval(lua("entry_at.lua"), 1, name, -1))
        return cast(bytes | None, self._redis.lindex(name, -1))

    def _oldest_first(self, name: str) -> Iterator[tuple[str, dict[bytes, bytes]]]:
        after = "-"
        while rows := self._redis.xrange(name, after, "+", count=PAGE):
            for entry, fields in rows:
                yield entry.decode(), fields
            after = "(" + rows[-1][0].decode()


def _letter(entry: str, fields: dict[bytes, bytes]) -> Letter:
    def text(name: bytes) -> str:
        return fields.get(name, b"").decode(errors="backslashreplace")

    raw = fields.get(b"raw", b"")
    kind = text(b"kind")
    uid = text(b"uid")
    is_late = b"late" in fields
    list_name = text(b"late" if is_late else b"list")
    durable: dict[str, Any] = {"order": text(b"order"), "group": text(b"group"), "ending_label": text(b"ending")}
    durable["is_too_large"] = b"too_large" in fields
    at_s = entry_time_s(entry)
    letter = Letter(entry, at_s, kind, text(b"reason"), raw, uid, list_name, is_late_copy=is_late, **durable)
    return replace(letter, uid=letter.reference or "") if kind == "unfinished" and not uid else letter


def entry_time_s(entry: str) -> float:
    """Return the time in the id of a stream's entry, in Unix seconds."""
    return int(entry.split("-")[0]) / 1000

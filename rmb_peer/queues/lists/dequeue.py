"""Reliable dequeuing from the two input lists into the outbox stream.

    program --LPUSH--> msgbus.system.local --BLMOVE--> rmb:taking:local --+
                                                                          +--take.lua--> rmb:outbox
    service --LPUSH--> msgbus.system.reply --BLMOVE--> rmb:taking:reply --+

1. While both input lists are empty, a BLMOVE waits on each, on its own connection.
2. When a BLMOVE returns an item, `take.lua` moves the items of these four lists into the outbox and returns them (a
*take*). The script is pipelined behind the BLMOVE, so it costs no extra round trip.
3. An item is always in exactly one of these places, where the next run finds it after a crash.

The reply to a take can be lost with its connection, and Redis may run a take after its connection was abandoned. The
outbox then holds items that were never returned. Each take that moves items therefore gets a sequence number
(`rmb:outbox:takes`); after a gap, the outbox is read from the last known entry.

A pipelined take does nothing if another take has run since it was sent; an ordinary take then follows. So at most one
pipelined take succeeds, it precedes any ordinary take in flight, and items are returned in outbox order.

A sequence number below the last one shows that Redis was rolled back. The outbox is then reread from its start,
skipping entries that are still in flight.

No item above a size limit reaches this process: the replies of BLMOVE are skipped, and the scripts shorten the item.

A full Redis rejects BLMOVE, so the lists are polled. Takes go on in small steps as far as the `Reserve` allows.
"""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable, Sequence
from operator import attrgetter
from typing import Any

from redis.exceptions import OutOfMemoryError

from rmb_peer.queues import keys
from rmb_peer.queues.base import GATHER_RESPONSES_S, DeadLetter, MessageKind, TakenItem
from rmb_peer.queues.database.large_values import LARGE_BYTES, LargeValues
from rmb_peer.queues.scripts import lua
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import Packed, pack
from rmb_peer.store.full import POLL_S, Reserve, call_of
from rmb_peer.store.script import Script

TAKE_BYTES_MAX = 8 * 1024 * 1024
"""Limit on the bytes of local programs' messages that are moved into the outbox and returned in one call.

It is large enough for full batches, and small enough to hold in memory twice.
"""

FULL_TAKE_BYTES_MAX = 1024 * 1024
"""The limit in place of `TAKE_BYTES_MAX` while Redis is full."""

FULL_IN_FLIGHT_MAX = 64
"""Outbox entries from which no response is taken once the reserve is used up. Services then wait too."""

WAIT_S = 5.0
"""Seconds for which one BLMOVE waits for a local program's next message before it is sent again.

This bounds the time to detect a dead Redis connection.
"""

_SEQUENCE_MAX = 2**52
"""Maximum sequence part of a Redis stream id (`<ms>-<sequence>`) in the outbox.

A Lua script computes these ids, and Lua numbers are exact only up to twice this value.
"""

_KEYS = [
    keys.TAKING_REQUESTS,
    keys.LOCAL_REQUESTS,
    keys.TAKING_REPLIES,
    keys.LOCAL_REPLIES,
    keys.OUTBOX,
    keys.TAKES,
    keys.UID_KEY,
]
_KINDS: dict[bytes, MessageKind] = {b"q": "request", b"r": "response"}
_LARGE_KINDS: dict[bytes, MessageKind] = {b"Q": "request", b"R": "response"}
_entry_of = attrgetter("entry")

_LOG = get_logger("queues")


class _ListWatch:
    """A Redis connection that waits with BLMOVE for a local program's next request, or next response.

    BLMOVE puts the message into an intermediate list (`rmb:taking:…`), from which a script moves it to the outbox.
    """

    def __init__(self, address: StoreAddress, source: str, target: str, kind: bytes, answer_s_max: float) -> None:
        self._client = StoreClient(address, answer_s_max=WAIT_S + answer_s_max, skips_large=True)
        self._move = pack(("BLMOVE", source, target, "RIGHT", "LEFT", WAIT_S))
        self.kind = kind
        self.counts = False  # whether the reply of its take may hold items not already read from the outbox
        self.moving: asyncio.Future[list[Any]] | None = None

    def begin(self, take: Packed, done: SingleWaiterEvent) -> None:
        """Start waiting for a local program's next message, by sending a BLMOVE to Redis.

        The command `take` follows in the same pipeline. It runs the script that moves messages into the outbox. `done`
        is set when Redis has replied to both commands.
        """
        self.moving = self._client.begin([self._move, take])
        self.counts = True
        self.moving.add_done_callback(lambda _: done.set())

    async def close(self) -> None:
        """Close the connection."""
        await self._client.close()
        if self.moving is not None:
            await asyncio.gather(self.moving, return_exceptions=True)


class Dequeuer:
    """The consumer that moves local programs' requests and responses from their Redis lists into the outbox stream.

    Not safe for concurrent callers.

    Attributes:
        large: outbox entries whose content is stored under a separate key. The caller removes acknowledged entries.
        in_flight: outbox entries that `take` has returned. The caller removes acknowledged entries.
        on_rollback: called when Redis is found to have returned to an earlier state.
        reserve: limits the growth of a full Redis.
        backlog_filled_redis: whether Redis was full since the input lists were last found empty.
    """

    def __init__(
        self,
        address: StoreAddress,
        store: StoreClient,
        large_values: LargeValues,
        bury: Callable[[str, DeadLetter], Awaitable[None]],
        *,
        answer_s_max: float,
        entry_bytes_max: int,
        on_rollback: Callable[[], None],
    ) -> None:
        """Create the consumer without connecting.

        Args:
            address: the Redis server.
            store: the client that runs `take.lua`.
            large_values: reads large items.
            bury: replaces the outbox entry with the given id by a dead letter.
            answer_s_max: timeout for a Redis reply.
            entry_bytes_max: the size above which an item is returned shortened, for `oversized` to read.
            on_rollback: see the class.
        """
        self._store = store
        self._large_values = large_values
        self._bury = bury
        self._entry_bytes_max = entry_bytes_max
        self._read_range = Script(lua("outbox_read.lua"), (keys.OUTBOX,), (entry_bytes_max,))
        self._watches = (
            _ListWatch(address, keys.LOCAL_REQUESTS, keys.TAKING_REQUESTS, b"q", answer_s_max),
            _ListWatch(address, keys.LOCAL_REPLIES, keys.TAKING_REPLIES, b"r", answer_s_max),
        )
        self.keep_uid_key(b"")
        self.reserve = Reserve(call_of(store))
        self.backlog_filled_redis = False
        self._must_poll = False
        self.large: set[str] = set()
        self.in_flight: set[str] = set()
        self.on_rollback = on_rollback
        self._highest = (0, 0)  # the highest outbox id seen
        self._found: list[TakenItem] = []  # in the outbox but not yet returned; large ones lack their content
        self._last_entry = b"0-0"  # the outbox has been read up to this id
        self._takes = 0  # sequence number of the last take whose items are known
        self._outbox_is_read = False  # whether the outbox has no entry after `_last_entry`
        self._is_quiet = False  # whether any remaining item will wake a BLMOVE
        self._moved = SingleWaiterEvent()
        self._is_gathering = False

    def keep_uid_key(self, key: bytes) -> None:
        """Make the first take after a flush store `key` again, in one step with its items. Empty stands for no key."""
        source, anyway = (lua("take.lua", DESPITE_FULL=one) for one in (False, True))
        settings = (LARGE_BYTES, keys.OUTBOX_LARGE_PREFIX, key, self._entry_bytes_max)
        self._script = Script(source, _KEYS, settings)
        self._take_all = Script(anyway, _KEYS, settings)
        self._take_responses = Script(anyway, [keys.PROBE, keys.PROBE, *_KEYS[2:]], settings)

    async def take(self, count_max: int, *, may_time_out: bool = False) -> list[TakenItem]:
        """Move local programs' requests and responses into the outbox, and return up to `count_max` of them.

        Wait until there is at least one; with `may_time_out`, at most `WAIT_S`. If a call fails, the next call returns
        the items that it had already moved.

        Raises:
            exceptions.RedisError: Redis is unavailable or rejects a command.
        """
        while True:
            if self._found:
                count = await self._fetch_large(count_max) if self.large else count_max
                items = self._found[:count]
                self._found = self._found[count:]
                if items:
                    self.in_flight.update(map(_entry_of, items))
                    return items
            elif not self._outbox_is_read:
                await self._read_outbox(count_max)
            elif self._is_quiet:
                await self._wait(count_max)
                if may_time_out and not self._found:
                    return []
            else:
                await self._take(count_max)

    def gather_responses(self) -> None:
        """See `LocalQueues.gather_responses`."""

        def end() -> None:
            self._is_gathering = False
            self._moved.set()

        if not self._is_gathering:
            self._is_gathering = True
            asyncio.get_running_loop().call_later(GATHER_RESPONSES_S, end)

    async def reread(self, entries: Sequence[str]) -> list[TakenItem]:
        """See `LocalQueues.reread`. It may run beside `take`."""
        items = []
        replies = await self._store.call_many([("XRANGE", keys.OUTBOX, entry, entry) for entry in entries])
        for entry, rows in zip(entries, replies, strict=True):
            kind, raw = rows[0][1][:2] if rows else (b"", None)
            if kind in _LARGE_KINDS:
                raw = await self._large_values.fetch(keys.OUTBOX_LARGE_PREFIX + entry, self._entry_bytes_max)
            if raw is not None:
                items.append(self._item(entry.encode(), kind, raw))
            elif entry in self.in_flight:
                await self._bury_damaged(entry, b"", "has lost its content")
        return items

    async def close(self) -> None:
        """Close the connections that wait with BLMOVE for local programs' messages.

        A message that a BLMOVE fetches meanwhile stays in its `rmb:taking:…` list, where the gateway finds it after a
        restart.
        """
        for watch in self._watches:
            await watch.close()

    async def _wait(self, count_max: int) -> None:
        """Wait with BLMOVE for a local program to push a request or response, and buffer what was moved to the outbox.

        Each BLMOVE times out after `WAIT_S` seconds.
        """
        if self._must_poll:
            self._must_poll = False
            await asyncio.sleep(POLL_S)
        else:
            self.backlog_filled_redis = False
        for watch in self._watches:
            if watch.moving is None and not (self._is_gathering and watch.kind == b"r"):
                arguments: Command = (*self._arguments(count_max), self._takes + 1, watch.kind)
                watch.begin(self._script.packed(arguments), self._moved)
        await self._moved.wait()
        self._moved.clear()
        self._collect_moves()

    def _arguments(self, count_max: int, bytes_max: int | None = None) -> tuple[int, ...]:
        """Return the arguments for `take.lua`, the script that moves queued messages into the outbox.

        They are the count and byte limits, the two parts of the highest known outbox stream id, and a random step. If
        Redis's clock is not past that id, the script adds the step to the id's sequence part to number new entries.
        """
        ms, sequence = self._highest = max(self._highest, entry_order(self._last_entry))
        if sequence > _SEQUENCE_MAX:
            ms = ms + 1
            sequence = 0
        return count_max, bytes_max or TAKE_BYTES_MAX, ms, sequence, int.from_bytes(os.urandom(3))

    def _rewind(self) -> None:
        """Restart reading the outbox from its beginning, since a Redis rollback may have restored deleted entries."""
        self._highest = max(self._highest, entry_order(self._last_entry))
        self._last_entry = b"0-0"
        self._takes = 0
        self.on_rollback()

    def _collect_moves(self) -> None:
        """Read the replies of the finished BLMOVE waits, and buffer the messages that they brought into the outbox.

        Each BLMOVE is pipelined with `take.lua`, the script that moves messages into the outbox. If the script did
        nothing, arrange for it to be run again on its own.
        """
        for watch in self._watches:
            moving = watch.moving
            if moving is None or not moving.done():
                continue
            watch.moving = None
            was_quiet, self._is_quiet = self._is_quiet, False
            moved, taken = moving.result()
            if isinstance(moved, OutOfMemoryError):
                self.reserve.note(moved)
                self._must_poll = True
            elif isinstance(moved, Exception):
                raise moved
            if isinstance(taken, list) and watch.counts and self._is_next(taken):
                self._is_quiet = self._accept(taken) and was_quiet

    async def _take(self, count_max: int) -> None:
        self._outbox_is_read = False  # if the reply is lost, the items must be read from the outbox
        takes = self._takes
        try:
            taken = await self._store.run(self._script, self._arguments(count_max))
        except OutOfMemoryError as error:
            taken = await self._take_while_full(count_max, error)
        if taken[0] < takes + (len(taken) > 2):
            self._rewind()
            return
        self._is_quiet = True
        self._collect_moves()
        # A gap means that an earlier reply is missing; its items precede these in the outbox.
        self._outbox_is_read = self._is_next(taken)
        self._is_quiet = self._outbox_is_read and self._accept(taken) and self._is_quiet

    async def _take_while_full(self, count_max: int, error: OutOfMemoryError) -> Any:
        """Run `take.lua` on a full Redis. Requests wait first, since their records may be larger than they are."""
        self.backlog_filled_redis = self._must_poll = True
        if await self.reserve.allows(error):
            script = self._take_all
        elif len(self.in_flight) < FULL_IN_FLIGHT_MAX:
            script = self._take_responses
        else:
            raise error
        return await self._store.run(script, self._arguments(count_max, FULL_TAKE_BYTES_MAX))

    def _is_next(self, taken: list[Any]) -> bool:
        """Return whether `taken`, a reply of the dequeue script `take.lua`, directly follows the last reply received.

        Each run that moves items has a sequence number, so a gap means that a reply was lost.
        """
        return bool(taken[0] == self._takes + (len(taken) > 2))

    def _accept(self, taken: list[Any]) -> bool:
        """Buffer the messages that one run of the script `take.lua` moved to the outbox, given its reply `taken`.

        Return whether that run left the lists of local requests and responses empty.
        """
        self._takes = taken[0]
        for at in range(2, len(taken), 3):
            self._last_entry = taken[at]
            self._found.append(self._item(taken[at], taken[at + 1], taken[at + 2]))
        return not taken[1]

    async def _read_outbox(self, count_max: int) -> None:
        """Read from Redis up to `count_max` outbox entries that this process has not seen yet, and buffer them.

        Such entries were left by an earlier gateway run, or added by a call of `take.lua` whose reply was lost.
        """
        for watch in self._watches:
            watch.counts = False
        # Read the sequence number first, so that the range covers all takes up to that number.
        takes, remembered = await self._store.call(("MGET", keys.TAKES, keys.REMEMBERED))
        rows = await self._store.run(self._read_range, (b"(" + self._last_entry, count_max))
        number = int(takes) if takes is not None and takes.isdigit() else 0
        if number < self._takes:
            self._rewind()
            return
        if not rows:
            self._takes = number
            self._outbox_is_read = True
            self._is_quiet = False
            return
        last_remembered = entry_order(remembered or b"")
        found = []
        for entry, values in rows:
            if entry.decode() in self.in_flight:
                continue
            fields = dict(zip(values[::2], values[1::2], strict=True))
            kind, raw = next(iter(fields.items()), (b"", b""))
            if kind in _KINDS or kind in _LARGE_KINDS:
                since_s = int(entry.split(b"-")[0]) // 1000
                before = entry_order(entry) <= last_remembered
                item = self._item(entry, kind, raw if kind in _KINDS else b"")
                found.append(item._replace(found_since_s=since_s, remembered=before))
            else:
                event(_LOG, logging.ERROR, "damaged outbox entry", entry=entry.decode(), fields=sorted(fields))
                await self._bury_damaged(entry.decode(), repr(fields).encode(), "is damaged")
        self._found, self._last_entry = found, rows[-1][0]

    def _item(self, entry: bytes, kind: bytes, raw: bytes) -> TakenItem:
        name = entry.decode()
        if kind in _KINDS:
            return TakenItem(name, _KINDS[kind], raw)
        self.large.add(name)
        return TakenItem(name, _LARGE_KINDS[kind], raw)

    async def _fetch_large(self, count_max: int) -> int:
        """Fetch the content of large buffered items. Return how many items are ready, at most `count_max`.

        Fetched content stays buffered if a later fetch fails. An item whose content is missing is dead-lettered.
        """
        count = min(count_max, len(self._found))
        size_bytes = 0
        at = 0
        while at < count and size_bytes < TAKE_BYTES_MAX:
            item = self._found[at]
            if not item.raw and item.entry in self.large:
                raw = await self._large_values.fetch(keys.OUTBOX_LARGE_PREFIX + item.entry, self._entry_bytes_max)
                if raw is None:
                    await self._bury_damaged(item.entry, b"", "has lost its content")
                    del self._found[at]
                    count -= 1
                    continue
                self._found[at] = item = item._replace(raw=raw)
            size_bytes += len(item.raw)
            at += 1
        return at

    async def _bury_damaged(self, entry: str, raw: bytes, what: str) -> None:
        await self._bury(entry, DeadLetter("record", raw, f"the outbox entry {entry} {what}"))


def entry_order(entry: bytes) -> tuple[int, int]:
    """Return a sort key for a Redis stream id; an invalid id sorts first."""
    milliseconds, _, number = entry.partition(b"-")
    try:
        return int(milliseconds), int(number)
    except ValueError:
        return -1, -1

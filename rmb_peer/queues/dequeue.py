"""Moves what programs push from the two input lists into the outbox, and returns it.

    program --LPUSH--> msgbus.system.local --BLMOVE--> rmb:taking:local --+
                                                                          +--take.lua--> rmb:outbox
    service --LPUSH--> msgbus.system.reply --BLMOVE--> rmb:taking:reply --+

1. While both input lists are empty, a blocking move waits at each, on a connection of its own.
2. When one of them has fetched an item, `take.lua` moves all items of these four lists into the outbox, and returns
   them. It was sent behind the move, so this costs no further round trip.
3. At every instant an item is in exactly one of these places. After a crash the next run finds it there.

The answer to a take can get lost with its connection, and the store may run a take after its connection was given up.
Then the outbox holds items that were not returned. Therefore each take that moves something gets the next number
(`rmb:outbox:takes`). If a number is not the expected one, everything behind the last entry is read from the outbox.

A take behind a move does nothing if another take has come first since it was sent; an ordinary one follows then. So at
most one of them takes, and it comes before an ordinary one that is under way: items come in the order of the outbox.

A number below the last one shows that the store has gone back. The outbox is then read from its start, without the
entries that are still in flight.
"""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable
from typing import Any

from rmb_peer.queues import keys
from rmb_peer.queues.base import DeadLetter, MessageKind, TakenItem
from rmb_peer.queues.large_values import LARGE_BYTES, LargeValues
from rmb_peer.queues.scripts import script_source
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.single_waiter_event import SingleWaiterEvent
from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import Packed, pack
from rmb_peer.store.script import Script

TAKE_BYTES_MAX = 8 * 1024 * 1024
"""Bytes after which one take stops: large enough for full batches, small enough to hold in memory twice."""

WAIT_S = 5.0
"""How long one blocking move waits before it is repeated; bounds how late a dead connection is noticed."""

_SEQUENCE_MAX = 2**52
"""Of an outbox id: Lua's numbers are exact up to twice this."""

_KEYS = [
    keys.TAKING_REQUESTS,
    keys.LOCAL_REQUESTS,
    keys.TAKING_REPLIES,
    keys.LOCAL_REPLIES,
    keys.OUTBOX,
    keys.TAKES,
]
_KINDS: dict[bytes, MessageKind] = {b"q": "request", b"r": "response"}
_LARGE_KINDS: dict[bytes, MessageKind] = {b"Q": "request", b"R": "response"}

_LOG = get_logger("queues")


class _ListWatch:
    """Waits for an item of one input list, and moves it to a list that the next take empties first."""

    def __init__(self, address: StoreAddress, source: str, target: str, kind: bytes, answer_s_max: float) -> None:
        self._client = StoreClient(address, answer_s_max=WAIT_S + answer_s_max)
        self._move = pack(("BLMOVE", source, target, "RIGHT", "LEFT", WAIT_S))
        self.kind = kind
        self.counts = False  # whether the answer of its take can hold anything that was not found otherwise
        self.moving: asyncio.Future[list[Any]] | None = None

    def begin(self, take: Packed, done: SingleWaiterEvent) -> None:
        """Send a move, and a take behind it."""
        self.moving, self.counts = self._client.begin([self._move, take]), True
        self.moving.add_done_callback(lambda _: done.set())

    async def close(self) -> None:
        """Release the connection."""
        await self._client.close()
        if self.moving is not None:
            await asyncio.gather(self.moving, return_exceptions=True)


class Taker:
    """Takes items from the input lists. One caller at a time.

    Attributes:
        large: entries whose content has a key of its own. Remove them from here when they are settled.
        in_flight: entries that were returned. Remove them likewise.
        on_rollback: called when the store is found to have gone back.
    """

    def __init__(
        self,
        address: StoreAddress,
        store: StoreClient,
        large_values: LargeValues,
        bury: Callable[[str, DeadLetter], Awaitable[None]],
        *,
        answer_s_max: float,
    ) -> None:
        """Nothing is connected yet.

        Args:
            address: where the store is.
            store: client for takes.
            large_values: reads large items.
            bury: replaces an outbox entry, given by its id, by a dead letter.
            answer_s_max: longest wait for an answer.
        """
        self._store = store
        self._large_values = large_values
        self._bury = bury
        self._watches = (
            _ListWatch(address, keys.LOCAL_REQUESTS, keys.TAKING_REQUESTS, b"q", answer_s_max),
            _ListWatch(address, keys.LOCAL_REPLIES, keys.TAKING_REPLIES, b"r", answer_s_max),
        )
        self._script = Script(script_source("take.lua"), _KEYS, (LARGE_BYTES, keys.OUTBOX_LARGE_PREFIX))
        self.large: set[str] = set()
        self.in_flight: set[str] = set()
        self.on_rollback: Callable[[], None] = lambda: None
        self._highest = (0, 0)  # of all outbox ids seen
        self._found: list[TakenItem] = []  # in the outbox, not returned yet; large ones have no content yet
        self._last_entry = b"0-0"  # of the outbox, up to which all were found
        self._takes = 0  # number of the last take whose items were found
        self._outbox_is_read = False  # whether no entry is behind `_last_entry`
        self._is_quiet = False  # whether every item that is left will end a move
        self._moved = SingleWaiterEvent()

    async def take(self, count_max: int) -> list[TakenItem]:
        """The next items, at least one. One attempt: a later one returns what this one could not.

        Raises:
            exceptions.RedisError: the store does not answer, or refuses.
        """
        while True:
            if self._found:
                if items := await self._next_found(count_max):
                    self.in_flight.update([item.entry for item in items])
                    return items
            elif not self._outbox_is_read:
                await self._read_outbox(count_max)
            elif self._is_quiet:
                await self._wait(count_max)
            else:
                await self._take(count_max)

    async def close(self) -> None:
        """Release the connections. An item that a move fetches meanwhile is in its own list."""
        for watch in self._watches:
            await watch.close()

    async def _wait(self, count_max: int) -> None:
        """Wait until a move has fetched an item, or `WAIT_S` are over."""
        for watch in self._watches:
            if watch.moving is None:
                arguments: Command = (*self._arguments(count_max), self._takes + 1, watch.kind)
                watch.begin(self._script.packed(arguments), self._moved)
        await self._moved.wait()
        self._moved.clear()
        self._collect_moves()

    def _arguments(self, count_max: int) -> tuple[int, ...]:
        """The arguments of `take.lua` for one take."""
        ms, sequence = self._highest = max(self._highest, entry_order(self._last_entry))
        if sequence > _SEQUENCE_MAX:
            ms, sequence = ms + 1, 0
        return count_max, TAKE_BYTES_MAX, ms, sequence, int.from_bytes(os.urandom(3))

    def _rewind(self) -> None:
        """The store has gone back: its outbox may hold entries again that were settled."""
        self._highest = max(self._highest, entry_order(self._last_entry))
        self._last_entry, self._takes = b"0-0", 0
        self.on_rollback()

    def _collect_moves(self) -> None:
        """Accept what was taken behind moves that have ended. Where that is nothing, an ordinary take has to follow."""
        for watch in self._watches:
            moving = watch.moving
            if moving is None or not moving.done():
                continue
            watch.moving = None
            was_quiet, self._is_quiet = self._is_quiet, False
            moved, taken = moving.result()
            if isinstance(moved, Exception):
                raise moved
            if isinstance(taken, list) and watch.counts and self._is_next(taken):
                self._is_quiet = self._accept(taken) and was_quiet

    async def _take(self, count_max: int) -> None:
        self._outbox_is_read = False  # if the answer gets lost, the items are there
        takes = self._takes
        taken = await self._store.run(self._script, self._arguments(count_max))
        if taken[0] < takes + (len(taken) > 2):
            self._rewind()
            return
        self._is_quiet = True
        self._collect_moves()
        # If it is not the next one, an earlier answer is missing: its items are in the outbox, in front of these.
        self._outbox_is_read = self._is_next(taken)
        self._is_quiet = self._outbox_is_read and self._accept(taken) and self._is_quiet

    def _is_next(self, taken: list[Any]) -> bool:
        """Whether this answer follows the last one without a gap."""
        return bool(taken[0] == self._takes + (len(taken) > 2))

    def _accept(self, taken: list[Any]) -> bool:
        """Keep the items of the next answer; whether it has emptied the lists."""
        self._takes = taken[0]
        for at in range(2, len(taken), 3):
            self._last_entry = taken[at]
            self._found.append(self._item(taken[at], taken[at + 1], taken[at + 2]))
        return not taken[1]

    async def _read_outbox(self, count_max: int) -> None:
        """Find entries behind the last one: those of an earlier run, and those of a take without an answer."""
        for watch in self._watches:
            watch.counts = False
        # The number is read first, so the entries of all takes up to it are among those that are read.
        (takes, remembered), rows = await self._store.call_many(
            [
                ("MGET", keys.TAKES, keys.REMEMBERED),
                ("XRANGE", keys.OUTBOX, b"(" + self._last_entry, "+", "COUNT", count_max),
            ]
        )
        number = int(takes) if takes is not None and takes.isdigit() else 0
        if number < self._takes:
            self._rewind()
            return
        if not rows:
            self._takes = number
            self._outbox_is_read, self._is_quiet = True, False
            return
        last_remembered = entry_order(remembered or b"")
        found = []
        for entry, values in rows:
            if entry.decode() in self.in_flight:
                continue
            fields = dict(zip(values[::2], values[1::2], strict=True))
            kind, raw = next(iter(fields.items()), (b"", b""))
            if kind in _KINDS or kind in _LARGE_KINDS:
                since_s, before = int(entry.split(b"-")[0]) // 1000, entry_order(entry) <= last_remembered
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

    async def _next_found(self, count_max: int) -> list[TakenItem]:
        """The next items, large ones with their content. After a failure, content that was fetched stays."""
        count, size_bytes = min(count_max, len(self._found)), 0
        if self.large:
            at = 0
            while at < count and size_bytes < TAKE_BYTES_MAX:
                item = self._found[at]
                if not item.raw and item.entry in self.large:
                    raw = await self._large_values.fetch(keys.OUTBOX_LARGE_PREFIX + item.entry)
                    if raw is None:
                        await self._bury_damaged(item.entry, b"", "has lost its content")
                        del self._found[at]
                        count -= 1
                        continue
                    self._found[at] = item = item._replace(raw=raw)
                size_bytes += len(item.raw)
                at += 1
            count = at
        items, self._found = self._found[:count], self._found[count:]
        return items

    async def _bury_damaged(self, entry: str, raw: bytes, what: str) -> None:
        await self._bury(entry, DeadLetter("record", raw, f"the outbox entry {entry} {what}"))


def entry_order(entry: bytes) -> tuple[int, int]:
    """Stream ids in the order of the stream; what is no id comes before all."""
    milliseconds, _, number = entry.partition(b"-")
    try:
        return int(milliseconds), int(number)
    except ValueError:
        return -1, -1

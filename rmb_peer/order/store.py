"""What ordered lists keep in the gateway's store: the batch on its way into the log, and how far the log is read.

Every call waits for a store that is away, and may be repeated.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import orjson

from rmb_peer.queues import keys
from rmb_peer.queues.retrying_store import RetryingStore
from rmb_peer.queues.scripts import script_source
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX, LARGE_BYTES, pack
from rmb_peer.store.script import Script

TAKE_COUNT = 512
"""Messages in one batch. With the parts of large ones it stays below the 1,024 numbers that px keeps of a client."""

TAKE_ENTRIES = 4
"""A batch ends when it has as many bytes as so many entries of the largest size."""

LIST_BYTES_MAX = 64 << 20
"""A group's list is full with this, or with `keys.LIST_ENTRIES_MAX` entries."""

TRAIL_MAX = 4096
"""Positions kept for each group, to find where a cluster that went back departs from its list."""

WAIT_S = 5.0


class Stamp(NamedTuple):
    """All that decides which entries a batch becomes, so that a later run hands in the same ones.

    Attributes:
        client: our name towards px; empty for a batch that is refused because there is no cluster.
        seq: the count of the first entry.
        twin: ours.
        entry_bytes_max: what the member takes.
    """

    client: str
    seq: int
    twin: int
    entry_bytes_max: int

    def stored(self) -> bytes:
        """As the store has it."""
        return orjson.dumps(tuple(self))


class Position(NamedTuple):
    """How far a group's list has got in the log of a cluster; at first in none."""

    cluster: str = ""
    number: int = 0

    def stored(self) -> str:
        """As the store has it."""
        return f"{self.cluster} {self.number}" if self.cluster else ""

    @classmethod
    def read(cls, stored: bytes | None) -> "Position":
        """The other way."""
        cluster, _, number = (stored or b"").decode().rpartition(" ")
        return cls(cluster, int(number or 0))


class Landmark(NamedTuple):
    """A position that a list has passed, and the checksum of the log's message there."""

    number: int
    checksum: int


class HandedOver(NamedTuple):
    """How a hand-over ended.

    Attributes:
        position: the one that the store has now.
        pushed: so many messages.
        obstacle: why the list takes no more; empty if it does.
    """

    position: Position
    pushed: int
    obstacle: str


class OrderStore:
    """Two connections, each made when it is first needed: one waits for programs."""

    def __init__(self, address: StoreAddress) -> None:
        self._clients = (StoreClient(address), StoreClient(address, answer_s_max=WAIT_S + ANSWER_S_MAX))
        self._store, self._taker = map(RetryingStore, self._clients)
        outbox = (keys.ORDER_OUTBOX, keys.ORDER_STAMP)
        self._take = Script(script_source("order_take.lua"), (keys.ORDERED, *outbox), (TAKE_COUNT,))
        self._finish = Script(
            script_source("order_finish.lua"), outbox, (keys.LIST_ENTRIES_MAX, keys.CALLER_GONE, keys.UNREAD_ERROR_S)
        )
        self._hand_over = Script(
            script_source("order_hand_over.lua"),
            (keys.ORDER_POSITIONS,),
            (keys.LIST_ENTRIES_MAX, LIST_BYTES_MAX, TRAIL_MAX),
        )

    async def until_there_is_work(self) -> None:
        """Wait until something can be taken. It stays where it is, so that its program can still take it back."""
        while not await self._taker.call(("EXISTS", keys.ORDERED, keys.ORDER_OUTBOX)):
            if await self._taker.call(("BLMOVE", keys.ORDERED, keys.ORDERED, "RIGHT", "RIGHT", WAIT_S)) is not None:
                return

    async def take(self, stamp: Stamp) -> tuple[Stamp, list[bytes]]:
        """The batch that is not finished yet, with its stamp; else a new one with this stamp, which may be empty."""
        stored, batch = await self._taker.run(self._take, (TAKE_ENTRIES * stamp.entry_bytes_max, stamp.stored()))
        return Stamp(*orjson.loads(stored)), batch[::-1]

    async def restamp(self, stamp: Stamp) -> None:
        """Give another stamp to a batch of which nothing is in the log."""
        await self._taker.call(("SET", keys.ORDER_STAMP, stamp.stored(), "XX"))

    async def finish(self, stamp: Stamp, receipts: Sequence[tuple[str, bytes]]) -> list[tuple[str, bytes]]:
        """Forget the batch and push its receipts, at one instant. Returns those that their lists could not take."""
        arguments: list[str | bytes] = [stamp.stored()]
        for receipt in receipts:
            arguments += receipt
        failed = await self._taker.run(self._finish, tuple(arguments))
        return [receipts[index] for index in failed]

    async def positions(self, groups: Sequence[str]) -> list[Position]:
        """How far each group is."""
        return list(map(Position.read, await self._store.call(("HMGET", keys.ORDER_POSITIONS, *groups))))

    async def trail(self, group: str, cluster: str) -> list[Landmark]:
        """Return a group's last positions in a cluster, newest first."""
        stored = await self._store.call(("LRANGE", keys.ORDER_TRAIL_PREFIX + group, 0, -1))
        fields = (one.decode().rsplit(" ", 2) for one in stored)
        return [Landmark(int(number), int(checksum)) for name, number, checksum in fields if name == cluster]

    async def hand_over(
        self,
        group: str,
        before: Position,
        after: Position,
        values: Sequence[tuple[int, bytes]],
        checksums: Mapping[int, int] | None = None,
    ) -> HandedOver:
        """Push to a group's list and move its position, if that still is `before`.

        Args:
            group: its name.
            before: the position that is expected.
            after: the one behind all values.
            values: each with the number up to which the log is read with it.
            checksums: of the log's messages, by number.
        """
        checksums = checksums or {}
        arguments: list[str | bytes] = [group, keys.ORDER_PREFIX + group, keys.ORDER_TRAIL_PREFIX + group]
        arguments += (before.stored(), after.stored(), str(checksums.get(after.number, "")))
        for number, value in values:
            arguments += (Position(after.cluster, number).stored(), str(checksums.get(number, "")), value)
        large = any(len(value) >= LARGE_BYTES for _, value in values)
        position, pushed, obstacle = await self._store.run(self._hand_over, tuple(arguments), large)
        return HandedOver(Position.read(position), pushed, obstacle.decode())

    async def lengths(self, groups: Sequence[str]) -> tuple[int, list[int]]:
        """How many messages wait for their number, and how many each group's list holds."""
        names = (keys.ORDERED, keys.ORDER_OUTBOX, *(keys.ORDER_PREFIX + group for group in groups))
        commands = [pack(("LLEN", name)) for name in names]
        answers = await self._store.until_done(lambda: self._clients[0].answers_of(commands))
        pushed, taken, *lists = (answer if isinstance(answer, int) else 0 for answer in answers)
        return pushed + taken, lists

    async def close(self) -> None:
        """Release the connections."""
        for client in self._clients:
            await client.close()

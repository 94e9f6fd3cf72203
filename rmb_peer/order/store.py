"""Redis state of ordered lists, which receive the same messages in the same order at every site.

It consists of the batch of messages being submitted to the px log, and of how far that log has been delivered to each
list (a *group*). Every call waits while Redis is unavailable, and is safe to retry.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import NamedTuple

import orjson

from rmb_peer.queues import keys
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.lists.list_room import ListRoom
from rmb_peer.queues.scripts import lua
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.capacity import Capacity
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX, LARGE_BYTES, pack
from rmb_peer.store.full import call_of
from rmb_peer.store.script import Script

TAKE_COUNT = 512
"""Maximum number of ordered-list messages that are taken from Redis and submitted to the px log as one batch.

To answer a resubmission, px remembers the log positions of 1,024 messages per client. A batch stays below that, even
with the extra entries of payloads that are split into parts.
"""

TAKE_ENTRIES = 4
"""Limits the size of a batch of messages dequeued for px, to this many times the maximum size of a log entry."""

LIST_BYTES_MAX = 64 << 20
"""Size in bytes at which an ordered list in Redis is full, so that no more messages are delivered to it.

The field `json` does not count. A list is also full at `keys.LIST_ENTRIES_MAX` entries.
"""

TRAIL_MAX = 4096
"""Number of recently delivered px log positions, with message checksums, that are kept per ordered list.

If the log is rolled back, they show from which message on it differs from what the list received.
"""

WAIT_S = 5.0


class Stamp(NamedTuple):
    """The parameters with which a batch of messages is submitted to px.

    They are stored with the batch, so that a restarted gateway resubmits identical log entries.

    Attributes:
        client: the px client id; empty for a batch that is rejected because no cluster is configured.
        seq: the sequence number of the first entry.
        twin: this gateway's twin id.
        entry_bytes_max: the px member's message size limit.
    """

    client: str
    seq: int
    twin: int
    entry_bytes_max: int

    def stored(self) -> bytes:
        """Serialise this object as JSON, for storing in Redis.

        It holds the values with which a batch is submitted to px: client id, first sequence number, twin id and entry
        size limit.
        """
        return orjson.dumps(tuple(self))


class Position(NamedTuple):
    """How far the px log has been delivered to one ordered list (group).

    It consists of the px cluster's id, initially empty, and the number of the last message processed.
    """

    cluster: str = ""
    number: int = 0

    def stored(self) -> str:
        """Return this px log position as the string that Redis stores: the cluster id and the message number, or "" if
        there is no cluster id yet.
        """
        return f"{self.cluster} {self.number}" if self.cluster else ""

    @classmethod
    def read(cls, stored: bytes | None) -> "Position":
        """Parse a position stored in Redis. A missing value gives the initial position."""
        cluster, _, number = (stored or b"").decode().rpartition(" ")
        return cls(cluster, int(number or 0))


class Landmark(NamedTuple):
    """A past delivery position of an ordered list: the number and checksum of one px log message.

    Comparing it with the log shows whether the log has been rolled back since.
    """

    number: int
    checksum: int


class PushResult(NamedTuple):
    """The result of appending messages from the px log to an ordered list in Redis.

    Attributes:
        position: how far the log has now been delivered to the list, as stored in Redis.
        pushed: the number of entries pushed.
        obstacle: why the list accepts no more entries; empty if it does.
    """

    position: Position
    pushed: int
    obstacle: str


class OrderStore:
    """Redis access for ordered lists, over two connections that are opened on first use.

    One connection is for the blocking wait for new messages, so that this does not delay other commands.
    """

    def __init__(self, address: StoreAddress, *, capacity: Capacity | None = None) -> None:
        self._clients = (
            StoreClient(address),
            StoreClient(address, answer_s_max=WAIT_S + ANSWER_S_MAX, skips_large=True),
        )
        self._store, self._taker = map(RetryingStore, self._clients)
        self._room = ListRoom(call_of(self._clients[0]), capacity)
        self.accepts_value = self._store.accepts_value
        outbox = (keys.ORDER_OUTBOX, keys.ORDER_STAMP)
        self._take = Script(lua("order_take.lua"), (keys.ORDERED, *outbox), (TAKE_COUNT,))
        self._finish = Script(
            lua("order_finish.lua"), outbox, (keys.LIST_ENTRIES_MAX, keys.CALLER_GONE, keys.UNREAD_ERROR_S)
        )
        self._hand_over = Script(
            lua("order_hand_over.lua"),
            (keys.ORDER_POSITIONS,),
            (keys.LIST_ENTRIES_MAX, LIST_BYTES_MAX, TRAIL_MAX),
        )

    async def until_there_is_work(self) -> None:
        """Wait until a client has pushed a message to be ordered, or an unfinished batch exists.

        Nothing is dequeued, so clients can still withdraw their messages.
        """
        while not await self._taker.call(("EXISTS", keys.ORDERED, keys.ORDER_OUTBOX)):
            if await self._taker.call(("BLMOVE", keys.ORDERED, keys.ORDERED, "RIGHT", "RIGHT", WAIT_S)) is not None:
                return

    async def take(self, stamp: Stamp) -> tuple[Stamp, list[bytes]]:
        """Return the next batch to append to the px log, as (stamp, messages).

        The stamp holds the client id and sequence number by which px detects a resubmission. A batch that was taken
        earlier but not finished is returned again, with the stamp stored for it. Otherwise a new, possibly empty batch
        is dequeued and stored with `stamp`.
        """
        stored, batch = await self._taker.run(self._take, (TAKE_ENTRIES * stamp.entry_bytes_max, stamp.stored()))
        return Stamp(*orjson.loads(stored)), batch[::-1]

    async def restamp(self, stamp: Stamp) -> None:
        """Give the unfinished batch in Redis the px client id and sequence number in `stamp`.

        px detects duplicates by these values, so this is allowed only if no message of the batch is in the px log.
        """
        await self._taker.call(("SET", keys.ORDER_STAMP, stamp.stored(), "XX"))

    async def finish(self, stamp: Stamp, receipts: Sequence[tuple[str, bytes]]) -> list[tuple[str, bytes]]:
        """Finish a batch that was submitted to px: atomically delete it from Redis and push each sender's result.

        `stamp` identifies the batch. `receipts` are (reply list, result) pairs. Return the pairs that could not be
        pushed.
        """
        arguments: list[str | bytes] = [stamp.stored()]
        for receipt in receipts:
            arguments += receipt
        failed = await self._taker.run(self._finish, tuple(arguments))
        return [receipts[index] for index in failed]

    async def positions(self, groups: Sequence[str]) -> list[Position]:
        """Return how far the px log has been delivered to each of the ordered lists named in `groups`."""
        return list(map(Position.read, await self._store.call(("HMGET", keys.ORDER_POSITIONS, *groups))))

    async def trail(self, group: str, cluster: str | None = None) -> list[Landmark]:
        """Return the recent delivery positions of the ordered list `group`, newest first.

        `cluster`, if given, selects the positions in that px cluster's log. Each comes with the checksum of the message
        at that position, to detect a rollback of the log.
        """
        stored = await self._store.call(("LRANGE", keys.ORDER_TRAIL_PREFIX + group, 0, -1))
        fields = (one.decode().rsplit(" ", 2) for one in stored)
        return [Landmark(int(number), int(checksum)) for name, number, checksum in fields if cluster in (name, None)]

    async def hand_over(
        self,
        group: str,
        before: Position,
        after: Position,
        values: Sequence[tuple[int, bytes]],
        checksums: Mapping[int, int] | None = None,
    ) -> PushResult:
        """Atomically append messages from the px log to an ordered list, and record how far the log is delivered.

        Nothing is appended unless the log position stored for the list still equals `before`.

        Args:
            group: the name of the ordered list.
            before: the expected current position.
            after: the position after all entries.
            values: the list entries, each with the message number that the position reaches once it is pushed.
            checksums: the checksums of the log's messages, by number.
        """
        checksums = checksums or {}
        arguments: list[str | bytes] = [group, keys.ORDER_PREFIX + group, keys.ORDER_TRAIL_PREFIX + group]
        arguments += (
            keys.ORDER_SIZES_PREFIX + group,
            before.stored(),
            after.stored(),
            str(checksums.get(after.number, "")),
        )
        for number, value in values:
            arguments += (Position(after.cluster, number).stored(), str(checksums.get(number, "")), value)
        large = any(len(value) >= LARGE_BYTES for _, value in values)
        room = await self._store.until_done(partial(self._room.arguments, sum(len(value) for _, value in values)))
        position, pushed, obstacle = await self._store.run(self._hand_over, (*arguments, *room), large)
        return PushResult(Position.read(position), pushed, obstacle.decode())

    async def lengths(self, groups: Sequence[str]) -> tuple[int, list[int]]:
        """Return how many messages wait to be ordered by px, and the length of each ordered list in `groups`."""
        names = (keys.ORDERED, keys.ORDER_OUTBOX, *(keys.ORDER_PREFIX + group for group in groups))
        commands = [pack(("LLEN", name)) for name in names]
        answers = await self._store.until_done(lambda: self._clients[0].answers_of(commands))
        pushed, taken, *lists = (answer if isinstance(answer, int) else 0 for answer in answers)
        return pushed + taken, lists

    async def close(self) -> None:
        """Close both Redis connections."""
        for client in self._clients:
            await client.close()

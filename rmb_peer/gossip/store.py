"""What topics keep in the gateway's store: what programs pushed, how far we have counted, who gets what.

What is taken moves from list to list, and leaves the last one together with what was made of it: after a crash it is
found again.
"""

import time
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import NamedTuple

import orjson
from redis import exceptions

from rmb_peer.queues import keys
from rmb_peer.queues.retrying_store import RetryingStore
from rmb_peer.queues.scripts import script_source
from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX
from rmb_peer.store.script import Script

TAKE_COUNT, TAKE_BYTES = 256, 2 * 1024 * 1024
"""A batch is closed at so many items, or bytes."""

WAIT_S = 5.0
"""How long a blocking move waits before it is repeated."""

LARGE_BYTES = 256 * 1024

Batches = Mapping[str, Mapping[int, int]]
"""By topic and incarnation: the last batch number."""


class Push(NamedTuple):
    """A message for the list of a subscriber; see topic_deliver.lua.

    Attributes:
        list_name: the list.
        author: and topic, as one text.
        epoch, number: of the publication.
        kind: "m", "o" or "n".
        value: JSON without the value of `missed`.
        run, run_first, sent_at_ms: of the publication.
        since: the first number that this list was given, if we remember one; used if the store does not.
    """

    list_name: str
    author: str
    epoch: int
    number: int
    kind: str
    value: bytes
    run: int = 0
    run_first: int = 0
    sent_at_ms: int = 0
    since: int = 0


class Position(NamedTuple):
    """How far subscribers are with an author.

    Attributes:
        epoch, number: of the last publication that they were given.
        life, batch: incarnation and number of the last message of which they were given everything.
    """

    epoch: int
    number: int
    life: int
    batch: int


PUSHED, REPEATED, FULL, NO_LIST, TOO_OLD = range(5)
"""How a push ended."""


class InputList:
    """Takes what programs push to one list."""

    def __init__(self, address: StoreAddress, source: str, taking: str) -> None:
        """Nothing is connected yet."""
        self._move = ("BLMOVE", source, taking, "RIGHT", "LEFT", WAIT_S)
        self._batch = f"{taking}:batch"
        self._script = Script(script_source("topic_take.lua"), (taking, source, self._batch))
        self._client = StoreClient(address, answer_s_max=WAIT_S + ANSWER_S_MAX)
        self._store = RetryingStore(self._client)

    async def take(self) -> list[bytes]:
        """Items in the order of their pushes, waiting for the first; they stay in the store until `done` is written."""
        while True:
            batch: list[bytes] = await self._store.run(self._script, (TAKE_COUNT, TAKE_BYTES))
            if batch:
                return batch[::-1]
            await self._store.call(self._move)

    @property
    def done(self) -> Command:
        """The command that forgets what was taken."""
        return ("DEL", self._batch)

    async def close(self) -> None:
        """Release the connection."""
        await self._client.close()


class TopicStore:
    """Everything else."""

    def __init__(self, address: StoreAddress) -> None:
        """Nothing is connected yet."""
        self._client = StoreClient(address)
        self._store = RetryingStore(self._client)
        self._deliver = Script(script_source("topic_deliver.lua"), (keys.TOPIC_WRITES,), (keys.LIST_ENTRIES_MAX,))
        self._writes = 0
        self._went_back = False
        self.publications = InputList(address, keys.PUBLICATIONS, keys.TAKING_PUBLICATIONS)
        self.subscriptions = InputList(address, keys.SUBSCRIPTIONS, keys.TAKING_SUBSCRIPTIONS)

    async def went_back(self) -> bool:
        """Whether the store has lost writes of this run since the last call: a flush, or a restart from older data."""
        if expected := self._writes:
            self._check_writes(int(await self._store.call(("GET", keys.TOPIC_WRITES)) or 0), expected)
        went_back, self._went_back = self._went_back, False
        return went_back

    async def incarnation(self) -> int:
        """The highest in which an earlier run has published; 0 if none is stored."""
        return int(await self._store.call(("GET", keys.TOPIC_INCARNATION)) or 0)

    async def keep_incarnation(self, incarnation: int) -> None:
        """Remember it for the next start."""
        await self._at_once([("SET", keys.TOPIC_INCARNATION, incarnation)])

    async def numbers(self) -> dict[str, tuple[int, int]]:
        """By topic: when we began to count, and the last number."""
        found = await self._hash(keys.TOPIC_NUMBERS)
        return {name: (int(epoch), int(number)) for name, value in found.items() for epoch, number in [value.split()]}

    async def batches(self) -> dict[str, dict[int, int]]:
        """Return, by topic and incarnation, the last batch that an earlier run may have sent."""
        return {name: dict(orjson.loads(rows)) for name, rows in (await self._hash(keys.TOPIC_BATCHES)).items()}

    async def keep_batches(self, batches: Batches) -> None:
        """Store what `batches` returns, for the given topics."""
        await self._at_once(_batches(batches))

    async def outbox(self) -> dict[str, bytes]:
        """Publications of an earlier run that nobody else had."""
        return await self._hash(keys.TOPIC_OUTBOX)

    async def neighbors(self) -> dict[str, tuple[int, ...]]:
        """By topic: the neighbors of an earlier run."""
        found = await self._hash(keys.TOPIC_NEIGHBORS)
        return {name: tuple(map(int, value.split())) for name, value in found.items()}

    async def keep_neighbors(self, neighbors: Mapping[str, Iterable[int]]) -> None:
        """Remember them, for topics in which they have changed."""
        texts = ((name, " ".join(map(str, peers))) for name, peers in neighbors.items())
        await self._store.call(("HSET", keys.TOPIC_NEIGHBORS, *(part for pair in texts for part in pair)))

    async def positions(self) -> dict[str, dict[int, Position]]:
        """By topic and author: how far an earlier run has come."""
        found = await self._hash(keys.TOPIC_POSITIONS)
        return {name: {author: Position(*at) for author, *at in orjson.loads(rows)} for name, rows in found.items()}

    async def keep_positions(self, positions: Mapping[str, Mapping[int, Position] | None]) -> None:
        """Remember them, for topics in which they have changed; `None` forgets a topic."""
        rows = {
            name: None if authors is None else orjson.dumps([(author, *at) for author, at in authors.items()])
            for name, authors in positions.items()
        }
        await self._at_once(_changes(keys.TOPIC_POSITIONS, rows))

    async def subscribers(self) -> dict[str, bytes]:
        """Subscriptions of an earlier run."""
        return await self._hash(keys.TOPIC_SUBSCRIBERS)

    async def published(
        self, entries: Mapping[str, bytes], numbers: Mapping[str, tuple[int, int]], batches: Batches | None = None
    ) -> None:
        """Replace what was taken by numbered publications, and record the batches that will carry them."""
        await self._at_once([*_publications(entries, numbers), *_batches(batches or {}), self.publications.done])

    async def rewrite_publications(self, entries: Mapping[str, bytes], numbers: Mapping[str, tuple[int, int]]) -> None:
        """Write again what the store has lost."""
        await self._at_once(_publications(entries, numbers))

    async def rewrite_subscribers(self, subscribers: Mapping[str, bytes]) -> None:
        """Replace all stored subscriptions."""
        await self._at_once([("DEL", keys.TOPIC_SUBSCRIBERS), *_changes(keys.TOPIC_SUBSCRIBERS, subscribers)])

    async def subscribed(self, changes: Mapping[str, bytes | None], lists: Iterable[str] = ()) -> None:
        """Replace what was taken by what holds now; `None` for what has ended. `lists` are in use (again)."""
        kept = [("PERSIST", keys.TOPIC_READ_PREFIX + name) for name in lists]
        await self._at_once([*_changes(keys.TOPIC_SUBSCRIBERS, changes), *kept, self.subscriptions.done])

    async def ended(self, fields: Iterable[str], lists: Iterable[str], expired: Container[str] = ()) -> None:
        """Forget subscriptions, and what lists without another one were given.

        For `expired` lists that is kept for a while, so that a program that subscribes again learns what it missed.
        """
        commands = _changes(keys.TOPIC_SUBSCRIBERS, dict.fromkeys(fields))
        for name in lists:
            given = keys.TOPIC_READ_PREFIX + name
            commands.append(("EXPIRE", given, keys.UNREAD_ERROR_S) if name in expired else ("DEL", given))
            commands.append(("EXPIRE", name, keys.UNREAD_ERROR_S))
        await self._at_once(commands)

    async def left(self, entries: Iterable[str]) -> None:
        """Others have these publications, or they are too old."""
        await self._store.call(("HDEL", keys.TOPIC_OUTBOX, *entries))

    async def push(self, pushes: Sequence[Push], now_ms: int | None = None) -> list[int]:
        """Push messages; repeating it does nothing twice. Returns for each how it ended."""
        arguments: list[bytes | str | int | float] = [int(time.time() * 1000) if now_ms is None else now_ms]
        for push in pushes:
            given = keys.TOPIC_READ_PREFIX + push.list_name
            arguments += (push.list_name, given, *push[1:])
        large = any(len(push.value) >= LARGE_BYTES for push in pushes)
        expected = self._writes + 1
        outcomes: list[int] = await self._store.run(self._deliver, tuple(arguments), large)
        self._check_writes(outcomes.pop(), expected)
        return outcomes

    async def close(self) -> None:
        """Release all connections."""
        for client in (self.publications, self.subscriptions, self._client):
            await client.close()

    async def _hash(self, name: str) -> dict[str, bytes]:
        values = await self._store.call(("HGETALL", name))
        return {field.decode(): value for field, value in zip(values[::2], values[1::2], strict=True)}

    async def _at_once(self, commands: Sequence[Command]) -> None:
        """In one transaction, repeated until it succeeds."""

        async def once() -> None:
            expected = self._writes + 1
            replies = (await self._client.call_many([("MULTI",), *commands, ("INCR", keys.TOPIC_WRITES), ("EXEC",)]))[
                -1
            ]
            for reply in replies:
                if isinstance(reply, exceptions.RedisError):
                    raise reply
            self._check_writes(replies[-1], expected)

        await self._store.until_done(once)

    def _check_writes(self, found: int, expected: int) -> None:
        """Compare the store's write counter with the least that it could be when the command was sent."""
        self._went_back |= found < expected
        self._writes = found if found < expected else max(found, self._writes)


def _publications(entries: Mapping[str, bytes], numbers: Mapping[str, tuple[int, int]]) -> list[Command]:
    texts = {name: b"%d %d" % pair for name, pair in numbers.items()}
    hashes = ((keys.TOPIC_OUTBOX, entries), (keys.TOPIC_NUMBERS, texts))
    return [("HSET", key, *(part for pair in fields.items() for part in pair)) for key, fields in hashes if fields]


def _batches(batches: Batches) -> list[Command]:
    return _changes(keys.TOPIC_BATCHES, {name: orjson.dumps([*last.items()]) for name, last in batches.items()})


def _changes(key: str, changes: Mapping[str, bytes | None]) -> list[Command]:
    return [("HDEL", key, field) if value is None else ("HSET", key, field, value) for field, value in changes.items()]

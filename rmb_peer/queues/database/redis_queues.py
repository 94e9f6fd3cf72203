"""The Redis and Valkey implementation of `LocalQueues`.

It batches with scripts and pipelines on a dedicated connection (`rmb_peer.store`), never one round trip per message.
`dequeue` moves items into the outbox; `large_values` transfers large items and values.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, cast

import orjson
from redis import exceptions
from redis.asyncio import Redis

from rmb_peer.queues import keys
from rmb_peer.queues.base import (
    DamagedRecord,
    DeadLetter,
    Delivery,
    DeliveryResult,
    JournalFailed,
    JournalLimits,
    LocalQueues,
    OverdueRequest,
    PendingRequest,
    TakenItem,
)
from rmb_peer.queues.codec.messages import DESTINATIONS_MAX
from rmb_peer.queues.database import large_values
from rmb_peer.queues.database.large_values import LargeValues
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.database.rollbacks import Rollbacks
from rmb_peer.queues.dead.dead_letters import DeadLetterLimits, DeadLetterTrimmer
from rmb_peer.queues.deliver_script import DELIVER, DELIVER_DESPITE_FULL, REJECTIONS, deliver_arguments
from rmb_peer.queues.lists.dequeue import Dequeuer
from rmb_peer.queues.lists.quotas import WaitingLimits
from rmb_peer.queues.lists.service_lists import ServiceLists
from rmb_peer.queues.records import backlog
from rmb_peer.queues.records.answered import AnsweredRecords
from rmb_peer.queues.scripts import lua
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.batches import in_batches
from rmb_peer.store.capacity import Capacity, DiskRoom
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX, LARGE_BYTES
from rmb_peer.store.facts import NOTHING_STATED, StatedMemory
from rmb_peer.store.full import call_of, pipeline_despite_full, run_despite_full
from rmb_peer.store.replica_setting import REPLICAS_FIELD
from rmb_peer.store.replicas import required_replicas
from rmb_peer.store.script import Script

PROBE_S_MAX = 5.0
"""Timeout of the test write in `RedisQueues.why_refused`."""

JOURNAL_CHECKS = 16
"""Number of size checks while the journal (the Redis stream of message events) grows by its size limit.

A check trims the journal if it is too large.
"""

_REQUEST_PREFIXES = (keys.BACKLOG_PREFIX, keys.OPEN_PREFIX, keys.TOLD_PREFIX)
_ANY_BYTES = "latin-1"
"""The encoding for uids read from Redis. Valid uids are ASCII; latin-1 preserves every byte of a corrupt one."""

_REMEMBER = Script(lua("remember.lua"), [])
REMEMBER_TWINS_MAX = 10_000
"""Batch size for storing pending requests in Redis, counted in destination twins.

Once the requests in one call have this many destinations in total, the rest go into another call. This many block Redis
for a few milliseconds.
"""

_LOG = get_logger("queues")


class RedisQueues(LocalQueues):
    """The `LocalQueues` of one gateway, stored in a Redis database that no other gateway may use.

    Attributes:
        dead_letters: enforces the dead-letter limits while its `run` is running.
        capacity: the source of all quotas.
        service_lists: enforces the quotas of service lists.
        rollbacks: detects that Redis has lost data.
    """

    def __init__(
        self,
        redis: Redis,
        *,
        random_bytes: Callable[[int], bytes],
        disk: Callable[[], DiskRoom | None],
        dead_letter_limits: DeadLetterLimits = DeadLetterLimits(),  # noqa: B008  # immutable
        waiting_limits: WaitingLimits = WaitingLimits(),  # noqa: B008  # immutable
        stated_memory: StatedMemory = NOTHING_STATED,
        message_bytes_max: int = 0,
    ) -> None:
        """Create the queues on a Redis client.

        Args:
            redis: a client without response decoding; closed by `close`.
            random_bytes: generates the secret from which request ids (uids) are derived, and names of temporary keys.
            disk: see `Capacity`.
            dead_letter_limits: the retention of dead letters.
            waiting_limits: the limits on requests queued for services.
            stated_memory: replaces a memory limit that Redis hides.
            message_bytes_max: the limit of a payload. One above the default raises the limit of an entry.
        """
        self._redis = redis
        self.entry_bytes_max = max(keys.ENTRY_BYTES_MAX, 3 * message_bytes_max)
        self._random_bytes = random_bytes
        address = StoreAddress.of(redis)
        self._store = StoreClient(address, answer_s_max=ANSWER_S_MAX)
        self._retrying = RetryingStore(self._store)
        self._large_values = LargeValues(address, answer_s_max=ANSWER_S_MAX, random_bytes=random_bytes)
        self._answered = AnsweredRecords(self._retrying)
        self.rollbacks = Rollbacks(self._retrying)
        self._taker = Dequeuer(
            address,
            self._store,
            self._large_values,
            self._bury_entry,
            answer_s_max=ANSWER_S_MAX,
            entry_bytes_max=self.entry_bytes_max,
            on_rollback=self.rollbacks.suspect,
        )
        self.capacity = Capacity(call_of(self._store), disk, stated_memory)
        self.dead_letters = DeadLetterTrimmer(self._store, dead_letter_limits, capacity=self.capacity)
        self.service_lists = ServiceLists(self._store, waiting_limits, capacity=self.capacity)
        self._journal_bytes = 0
        """Bytes appended to the journal (the Redis stream of message events) since its size was last measured."""

    @property
    def store(self) -> RetryingStore:
        """The connection on which messages are pushed, for commands that must keep their order with those pushes."""
        return self._retrying

    @property
    def trouble(self) -> str | None:
        """The error with which Redis calls are currently failing; `None` while they succeed."""
        return self._retrying.trouble or self._taker.reserve.trouble

    def limit_of(self, rejected: Delivery) -> str | None:
        return self.service_lists.limits.get((rejected.sender, rejected.list_name))

    def backlog_filled_redis(self) -> bool:
        """Return whether Redis was full since the input lists were last found empty."""
        return self._taker.backlog_filled_redis

    async def until_room(self) -> None:
        """Wait until Redis may store responses: it is not full, or has some of the reserve left."""
        await self._retrying.until_done(partial(self.call, "SETRANGE", keys.PROBE, 0, ""))

    async def has_spare_room(self, size_bytes: int) -> bool:
        return self.service_lists.has_spare_room(size_bytes) and await self._retrying.accepts_value(size_bytes)

    async def take(self, count_max: int) -> list[TakenItem]:
        # A retry counts as failing until it returns, so an idle one must time out.
        while True:
            if items := await self._retrying.until_done(partial(self._taker.take, count_max, may_time_out=True)):
                return items

    def gather_responses(self) -> None:
        self._taker.gather_responses()

    async def reread(self, entries: Sequence[str]) -> list[TakenItem]:
        return await self._retrying.until_done(partial(self._taker.reread, entries))

    def is_full(self) -> bool:
        return self._taker.reserve.trouble is not None

    async def settle(self, entries: Sequence[str]) -> None:
        await self.conclude((), (), entries)

    async def bury(self, letters: Sequence[DeadLetter]) -> None:
        for batch in in_batches(letters, lambda letter: len(letter.raw)):
            await self.conclude((), batch, ())

    async def remember(self, waiting: Sequence[PendingRequest]) -> None:
        deadlines: list[str] = []
        asked: list[tuple[str, str, int]] = []
        records = []
        twins = 0
        for number, request in enumerate(waiting, 1):
            records.append(backlog.encode(request))
            deadlines += str(request.deadline_s), request.uid
            if len(request.destinations) > 1:
                asked += [(request.uid, str(twin), times) for twin, times in Counter(request.destinations).items()]
            twins += len(request.destinations)
            # The parts of one outbox entry stay in one call, because the entry is then marked as recorded.
            if number == len(waiting) or (twins >= REMEMBER_TWINS_MAX and not _same_entry(request, waiting[number])):
                await self._retrying.run(_REMEMBER, (orjson.dumps((request.entry, deadlines, asked)), *records))
                deadlines = []
                asked = []
                records = []
                twins = 0

    async def readdress(self, waiting: Sequence[PendingRequest]) -> None:
        if waiting:
            await self._retrying.call_many(
                [
                    ("SET", keys.BACKLOG_PREFIX + record.uid, backlog.encode(record), "XX", "KEEPTTL")
                    for record in waiting
                ]
            )

    async def still_open(self, waiting: Sequence[PendingRequest]) -> list[frozenset[int]]:
        if not waiting:
            return []
        commands: list[Command] = []
        for request in waiting:
            commands.append(("ZSCORE", keys.DEADLINES, request.uid))
            commands.append(("HKEYS", keys.OPEN_PREFIX + request.uid))
        found = await self._retrying.call_many(commands)
        return [
            _open_of(request, deadline, twins)
            for request, deadline, twins in zip(waiting, found[::2], found[1::2], strict=True)
        ]

    async def recall(self, uids: Sequence[str]) -> list[PendingRequest | DamagedRecord | None]:
        if not uids:
            return []
        values = await self._retrying.call((b"MGET", *(keys.BACKLOG_PREFIX + uid for uid in uids)))
        records = {uid: _waiting_of(uid, value) for uid, value in zip(uids, values, strict=True) if value is not None}
        records |= await self._answered.find([uid for uid in uids if uid not in records])
        return [records.get(uid) for uid in uids]

    async def overdue(self, now_s: float, count_max: int) -> list[OverdueRequest]:
        return await self._due_between("-inf", repr(now_s), count_max)

    async def due_after(self, at_s: float, count_max: int, *, skip: int = 0) -> list[OverdueRequest]:
        return await self._due_between(f"({at_s!r}", "+inf", count_max, skip)

    async def _due_between(self, first: str, last: str, count_max: int, skip: int = 0) -> list[OverdueRequest]:
        uids = await self._retrying.call(("ZRANGE", keys.DEADLINES, first, last, "BYSCORE", "LIMIT", skip, count_max))
        if not uids:
            return []
        commands: list[Command] = []
        for uid in uids:
            commands.append(("GET", keys.BACKLOG_PREFIX.encode() + uid))
            commands.append(("HGETALL", keys.OPEN_PREFIX.encode() + uid))
            commands.append(("ZSCORE", keys.DEADLINES, uid))
        found = await self._retrying.call_many(commands)
        return [
            _overdue_of(uid.decode(_ANY_BYTES), record or b"", _pairs(asked))
            for uid, record, asked, deadline in zip(uids, found[::3], found[1::3], found[2::3], strict=True)
            if deadline is not None  # otherwise it has just ended, and its missing record is no damage
        ]

    async def forget(self, uids: Sequence[str]) -> None:
        if not uids:
            return
        commands: list[Command] = [("MULTI",)]
        for name in map(_member, uids):
            commands.append(("DEL", *(prefix.encode() + name for prefix in _REQUEST_PREFIXES)))
            commands.append(("ZREM", keys.DEADLINES, name))
        commands.append(("EXEC",))

        async def once() -> None:
            for answer in (await pipeline_despite_full(self._store, commands))[-1]:
                if isinstance(answer, exceptions.RedisError):
                    raise answer

        await self._retrying.until_done(once)

    async def deliver(self, deliveries: Sequence[Delivery]) -> list[DeliveryResult]:
        results = []
        for batch in in_batches(deliveries, lambda delivery: len(delivery.value)):
            results += await self._deliver(batch)
        return results

    async def _deliver(self, deliveries: Sequence[Delivery]) -> list[DeliveryResult]:
        admitted = await self.service_lists.admit(deliveries, self._retrying)
        lives_s = [answer for answer in admitted if isinstance(answer, int)]
        if len(lives_s) == len(deliveries):
            return await self._write(deliveries, (), (), bury_failed=False, lives_s=lives_s)
        kept = [delivery for delivery, answer in zip(deliveries, admitted, strict=True) if isinstance(answer, int)]
        written = iter(await self._write(kept, (), (), bury_failed=False, lives_s=lives_s))
        return [next(written) if isinstance(answer, int) else answer for answer in admitted]

    async def conclude(
        self, errors: Sequence[Delivery], letters: Sequence[DeadLetter], entries: Sequence[str]
    ) -> list[DeliveryResult]:
        if any(letter.kind == "received" for letter in letters) and not await self._retrying.until_done(self._has_room):
            kept = [letter for letter in letters if letter.kind != "received"]
            self.dead_letters.not_stored("memory", len(letters) - len(kept))
            letters = kept
        outcomes = await self._write(errors, letters, entries, bury_failed=True, lives_s=[0] * len(errors))
        await self._answered.write()  # here, no response waits for it
        return outcomes

    async def _has_room(self) -> bool:
        try:
            await self._store.call(("SETRANGE", keys.PROBE, 0, ""))
        except exceptions.OutOfMemoryError as error:
            return await self._taker.reserve.allows(error)
        return True

    async def _write(
        self,
        deliveries: Sequence[Delivery],
        letters: Sequence[DeadLetter],
        entries: Sequence[str],
        *,
        bury_failed: bool,
        lives_s: Sequence[int],
    ) -> list[DeliveryResult]:
        """Push messages to local programs' lists, add dead letters and delete outbox entries, in one atomic script
        call.

        With `bury_failed`, a message that cannot be pushed is dead-lettered. `lives_s` holds, for each delivery, the
        minimum time to live of its list, or 0. Return the outcome of each delivery.
        """
        if not (deliveries or letters or entries):
            return []
        large_entries = self._taker.large.intersection(entries) if self._taker.large else ()
        if bury_failed:  # errors and dead letters replace what they are about
            for letter in letters:
                self.dead_letters.added(len(letter.raw))
            modes = "1" * len(deliveries)
            arguments = deliver_arguments(deliveries, modes, lives_s, letters, entries, large_entries)
            answers = await self._retrying.run(DELIVER_DESPITE_FULL, arguments, _has_large(arguments))
        else:
            answers = await self._retrying.until_done(partial(self._push, deliveries, lives_s))
        self._taker.large.difference_update(large_entries)
        self._taker.in_flight.difference_update(entries)
        outcomes = []
        charged = []
        lengths = []
        for delivery, answer in zip(deliveries, answers, strict=True):
            length = 0
            if answer in REJECTIONS:
                outcomes.append(REJECTIONS[answer])
            elif isinstance(answer, int):
                length = -answer
                ending = delivery.ending
                outcomes.append(DeliveryResult.DELIVERED)
                if ending and ending.request and ending.alone and not ending.ours and delivery.marks:
                    self._answered.add(ending.request, delivery.marks[0])
            else:
                outcomes.append(DeliveryResult.FAILED)
                event(_LOG, logging.ERROR, "Redis rejected a push", list=delivery.list_name, reason=str(answer))
            if delivery.sender:
                charged.append(delivery)
                lengths.append(length)
        if charged:
            self.service_lists.all_pushed(charged, lengths)
        return outcomes

    async def _push(self, deliveries: Sequence[Delivery], lives_s: Sequence[int]) -> Any:
        """Run `deliver.lua` once for received messages.

        If Redis is full, those that count against a quota are rejected. Awaited responses get the reserve, or wait.
        """
        draining = self.service_lists.draining(deliveries)
        modes = [
            "p" if len(delivery.value) >= large_values.LARGE_BYTES else "l" if delivery.list_name in draining else "0"
            for delivery in deliveries
        ]
        names = {delivery.list_name for delivery in deliveries if delivery.sender}
        exempt = {name: count for name in names if (count := self.service_lists.scheduled.exempt(name))}
        arguments = deliver_arguments(deliveries, modes, lives_s, exempt=exempt)
        large = _has_large(arguments)
        try:
            if "p" in modes:
                return await self._write_parcels(arguments, [at for at, mode in enumerate(modes, 1) if mode == "p"])
            return await self._store.run(DELIVER, arguments, large)
        except exceptions.OutOfMemoryError as error:
            self._taker.reserve.note(error)
            if not all(delivery.sender for delivery in deliveries) and not await self._taker.reserve.allows(error, 2):
                raise
        arguments = deliver_arguments(deliveries, ["x" if delivery.sender else "0" for delivery in deliveries], lives_s)
        return await self._store.run(DELIVER_DESPITE_FULL, arguments, large)

    async def _write_parcels(self, arguments: Sequence[bytes | str | int | float], parcels: Sequence[int]) -> Any:
        """Run `deliver.lua` once, after writing the large values among its arguments to temporary Redis keys.

        `parcels` holds their indices in `arguments`; the script gets the key names instead. Each attempt uses new keys,
        because a failed attempt may already have moved the old ones.
        """
        named = list(arguments)
        for at in parcels:
            named[at] = await self._large_values.put(cast(bytes, arguments[at]))
        return await self._store.run(DELIVER, tuple(named), large=True)

    async def _bury_entry(self, entry: str, letter: DeadLetter) -> None:
        await self.conclude((), (letter,), (entry,))

    async def announced(self, commands: Sequence[str]) -> list[bool]:
        if not commands:
            return []
        return list(map(bool, await self._retrying.call(("SMISMEMBER", keys.COMMANDS, *commands))))

    async def uid_key(self) -> bytes:
        commands: list[Command] = [("SET", keys.UID_KEY, self._random_bytes(32), "NX"), ("GET", keys.UID_KEY)]
        return self._keep_uid_key(cast(bytes, (await self._retrying.call_many(commands))[1]))

    def _keep_uid_key(self, key: bytes) -> bytes:
        """Have `key` written back if Redis loses it, and return it."""
        self._taker.keep_uid_key(key)
        self.rollbacks.keep(keys.UID_KEY, ("SET", keys.UID_KEY, key))
        return key

    async def announce(self, status: dict[str, str]) -> None:
        if replicas := required_replicas(self._store.address.replicas, self._store.address.primary):
            status = {**status, REPLICAS_FIELD: str(replicas)}
        else:
            await self._retrying.call(("HDEL", keys.STATUS, REPLICAS_FIELD))
        status = {**status, keys.DURABLE_FIELD: str(int(self.capacity.stated.is_durable))}
        await self._write_lasting("HSET", keys.STATUS, *(part for pair in status.items() for part in pair))

    async def closed_commands(self) -> str:
        """Return what `keep_closed_commands` has stored."""
        return cast(bytes, await self._retrying.call(("GET", keys.CLOSED)) or b"").decode(errors="replace")

    async def keep_closed_commands(self, text: str) -> None:
        """Store which commands are closed to own sites."""
        await (self._write_lasting("SET", keys.CLOSED, text) if text else self._write_lasting("DEL", keys.CLOSED))

    async def publish(self, live: bytes) -> None:
        await self.rollbacks.publish(live)

    async def _write_lasting(self, name: str, key: str, *values: bytes | str) -> None:
        """Run the Redis write command `name` on `key`, and register it to be repeated after each Redis rollback."""
        self.rollbacks.keep(key, (name, key, *values))
        await self._retrying.call((name, key, *values))

    async def store_time_s(self) -> float:
        """Return the Redis server's time in Unix seconds."""
        seconds, microseconds = await self._retrying.call(("TIME",))
        return int(seconds) + int(microseconds) / 1e6

    async def append_journal(self, chunk: bytes, limits: JournalLimits, now_s: float) -> None:
        oldest = str(int((now_s - limits.age_s_max) * 1000))
        self._journal_bytes += len(chunk)
        measure = self._journal_bytes >= limits.bytes_max // JOURNAL_CHECKS
        try:
            # A full Redis rejects only this command. The others would go on writing to its disk.
            await self._store.call(("XADD", keys.JOURNAL, "MINID", "~", oldest, "*", "c", chunk))
            commands: list[Command] = [("EXPIRE", keys.JOURNAL, limits.age_s_max)]  # an idle journal is not trimmed
            if measure:
                commands += (("XLEN", keys.JOURNAL), ("MEMORY", "USAGE", keys.JOURNAL))
            answers = await self._store.call_many(commands)
            if measure:
                self._journal_bytes = 0
                entries = answers[1]
                used_bytes = answers[2] or 0
                if used_bytes > limits.bytes_max:
                    kept = max(1, entries * limits.bytes_max // used_bytes)
                    await self._store.call(("XTRIM", keys.JOURNAL, "MAXLEN", "~", kept))
        except (exceptions.RedisError, TimeoutError) as error:
            raise JournalFailed(str(error) or "no answer") from None

    async def depths(self) -> dict[str, int]:
        """Return the number of outbox entries, pending requests and dead letters."""
        commands: list[Command] = [("XLEN", keys.OUTBOX), ("ZCARD", keys.DEADLINES), ("XLEN", keys.DEAD)]
        return dict(zip(("outbox", "waiting", "dead"), await self._retrying.call_many(commands), strict=True))

    async def why_refused(self) -> str | None:
        """Test whether Redis accepts writes; return the error message, or `None` if it does."""
        try:
            async with asyncio.timeout(PROBE_S_MAX):
                await self._store.call(("SETRANGE", keys.PROBE, 0, ""))
        except (exceptions.RedisError, TimeoutError) as error:
            return str(error) or "no answer"
        return None

    async def keep_own_record(self, record: bytes) -> None:
        await self._write_lasting("SET", keys.OWN_RECORD, record)

    async def own_record(self) -> bytes | None:
        return cast(bytes | None, await self._retrying.call(("GET", keys.OWN_RECORD)))

    async def call(self, *command: bytes | str | int) -> Any:
        """Send one Redis command without retrying; unlike the queue methods, it raises if Redis is unavailable.

        A full Redis runs it within the reserve, because no message can be sent without keys and pins.
        """
        try:
            return await self._store.call(command)
        except exceptions.OutOfMemoryError as error:
            if not await self._taker.reserve.allows(error, 2):
                raise
        return (await run_despite_full(call_of(self._store), [command]))[0]

    async def close(self) -> None:
        await self._taker.close()
        await self._large_values.close()
        await self._store.close()
        await self._redis.aclose()


def _has_large(arguments: Sequence[bytes]) -> bool:
    return max(map(len, arguments)) >= LARGE_BYTES


def _pairs(values: list[bytes]) -> dict[bytes, bytes]:
    """Convert a flat HGETALL reply of alternating fields and values to a dict."""
    return dict(zip(values[::2], values[1::2], strict=True))


def _same_entry(record: PendingRequest, other: PendingRequest) -> bool:
    return bool(record.entry) and record.entry == other.entry


def _member(uid: str) -> bytes:
    return uid.encode(_ANY_BYTES, "replace")


def _open_of(request: PendingRequest, deadline: float | None, twins: list[bytes]) -> frozenset[int]:
    if deadline is None:
        return frozenset()
    if len(request.destinations) <= 1:
        return frozenset(request.destinations)
    names = set(twins)
    return frozenset(twin for twin in request.destinations if str(twin).encode() in names)


def _waiting_of(uid: str, record: bytes) -> PendingRequest | DamagedRecord:
    waiting = backlog.decode(record)
    return waiting if waiting is not None and waiting.uid == uid else DamagedRecord(record)


def _overdue_of(uid: str, record: bytes, asked: dict[bytes, bytes]) -> OverdueRequest:
    waiting = _waiting_of(uid, record)
    if isinstance(waiting, PendingRequest) and len(waiting.destinations) <= 1:
        return OverdueRequest(uid, waiting, waiting.destinations)
    try:
        silent = tuple(int(twin) for twin, times in asked.items() for _ in range(min(int(times), DESTINATIONS_MAX)))
    except ValueError:
        return OverdueRequest(uid, DamagedRecord(record), ())
    return OverdueRequest(uid, waiting, silent)

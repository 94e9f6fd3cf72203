"""Outboxes: envelopes that wait for other relays, oldest first, in one Redis stream per relay.

Fields of an entry: `_` the envelope, `x` when it expires, `t` which relays had it. Outboxes outlive the process, and
several processes may share them: the one that holds the lease of an outbox empties it. A full outbox refuses new
envelopes, and their senders hear so.

Everything that is put in one turn of the event loop travels in one call per outbox. A call whose answer was lost is
repeated; a marker in the store tells that it was carried out already. An envelope that is alone in its outbox is kept
in memory, too, so that the sender need not read it from the store.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import takewhile
from typing import Any, NamedTuple

from redis.asyncio import Redis

from relay.federation.outbound.transport import QueuedEnvelope
from relay.federation.settings import FederationSettings
from relay.mailboxes.base import APPEND_S_MAX
from relay.store.batcher import Batcher
from relay.store.client import STORE_ERRORS, Store, by_group, is_cluster, persist, says_no
from relay.store.keys import (
    OUTBOX_CALLS,
    OUTBOX_SHARES,
    OUTBOXES,
    moved_key,
    outbox_key,
    outbox_lease_key,
    outbox_marker_key,
    outbox_state_key,
)
from relay.store.lease import RELEASE
from relay.store.lua import read_lua
from relay.store.script_calls import script_calls
from rmb_peer.protocol.errors import LocalError
from rmb_peer.runtime.former_names import keep_former_names
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.tasks import end_tasks
from rmb_peer.store.connection import LARGE_BYTES
from rmb_peer.store.script import KeyedScript

keep_former_names(__name__)

START, NEWEST = "0-0", "+"
"""Before every entry, and behind them."""

PAGE_ENTRIES_MAX = 64
"""Entries read at once."""

PAGE_BYTES_MAX = 1024 * 1024
"""A page ends with the entry that reaches this size, so that a page of large ones stays small."""

LIFETIME_S_MAX = 7 * 24 * 3600
"""No envelope waits for longer, whatever its sender wrote; as in mailboxes."""

BATCH_ITEMS_MAX = 500
BATCH_BYTES_MAX = 4 * 1024 * 1024
"""Put at once; as in mailboxes."""

HELD_ITEMS_MAX = 2 * BATCH_ITEMS_MAX
"""Envelopes held in memory until they are stored. With more, sessions are not read."""

HELD_BYTES_MAX = 32 * 1024 * 1024
"""Their bytes: two of the largest, beside what mailboxes hold."""

KEYS_S_MAX = LIFETIME_S_MAX + 24 * 3600
"""The keys of an outbox that no process empties expire a day after its last envelope."""

RETRY_S = 0.25
"""Pause before a batch is sent again to a store that does not answer."""

CALLS_RETRY_S = 1.0
"""Pause before the channel is listened to again."""

CLOSE_S_MAX = 3.0
"""How long closing waits for what is being put."""

LONE_BYTES_MAX = 16 * 1024
"""Largest envelope that is kept in memory beside its outbox: 16 MB for a thousand relays."""

_MARKER_S = 300
"""Outlives every repetition of a batch."""

_MOVED_MARKER_S = 24 * 3600
"""Outlives a relay that dies between the two steps of a move, and is started again within a day."""

_ENTRY_BYTES = 100
"""What an entry costs beside its envelope, so that a million empty ones have a size."""

_PUT, _REMOVE, _LOOK, _NOTE = (
    KeyedScript(read_lua("relay.federation.outbound", *names))
    for names in (("shares", "put"), ("shares", "remove"), ("look",), ("note",))
)
_READ = KeyedScript(read_lua("relay.mailboxes", "read"))
_RELEASE = KeyedScript(RELEASE)

_LOG = get_logger("federation")


class OutboxFailed(LocalError):
    """The store did not do it. The text is fit for a remote requester: it names no address of ours."""


class OutboxFull(OutboxFailed):
    """The limit is reached; the text names it."""


@dataclass(frozen=True, slots=True)
class OperatorFlags:
    """What the operator wants of one relay.

    Attributes:
        paused: nothing is sent.
        retry: it shall be tried at once.
        drain: everything that waits for it shall leave by another relay, or be given up.
    """

    paused: bool = False
    retry: bool = False
    drain: bool = False


@dataclass(frozen=True, slots=True)
class OutboxView:
    """What is known about one outbox.

    Attributes:
        count, size_bytes: what waits.
        oldest_at_s: Unix seconds at which the oldest entry was put; 0 when nothing waits.
        mine: whether this process holds the lease.
        owner: the process that holds the lease; empty for none.
        health: what `save` wrote last.
        orders: the operator's.
    """

    count: int = 0
    size_bytes: int = 0
    oldest_at_s: float = 0.0
    mine: bool = False
    owner: str = ""
    health: bytes | None = None
    orders: OperatorFlags = OperatorFlags()


@dataclass(frozen=True, slots=True)
class OutboxPage:
    """Some entries, oldest first.

    Attributes:
        entries: the envelopes.
        last: where to continue.
        damaged: ids of entries that hold no envelope.
        complete: whether there was nothing behind them.
    """

    entries: list[QueuedEnvelope]
    last: str
    damaged: list[str]
    complete: bool


@dataclass(frozen=True, slots=True)
class _Put:
    name: str
    data: bytes
    expires_at_s: int
    tried: str
    payers: str = ""


@dataclass(frozen=True, slots=True)
class MovedEnvelope:
    """One envelope that leaves a mailbox for an outbox.

    Attributes:
        id: of its entry in the mailbox.
        data: the envelope.
        expires_at_s: Unix seconds.
    """

    id: str
    data: bytes
    expires_at_s: int


class _Stored(NamedTuple):
    depth: int
    id: str


@dataclass(frozen=True, slots=True)
class OutboxShare:
    """What one sender may have waiting while relays take nothing: in one outbox, and in all of a single server."""

    entries: int = 2**53
    bytes: int = 2**53
    all_entries: int = 2**53
    all_bytes: int = 2**53

    @classmethod
    def of(cls, settings: FederationSettings, percent: int) -> "OutboxShare":
        """So much of each limit."""
        limits = settings.entries_max, settings.bytes_max, settings.all_entries_max, settings.all_bytes_max
        return cls(*(max(1, limit * percent // 100) for limit in limits))


class Outboxes:
    """All outboxes of one store. Names of relays are normalised. Each coroutine raises `OutboxFailed` when the store
    does not answer. Run `run` as a task, and `close` at the end.
    """

    def __init__(
        self,
        client: Store,
        *,
        process: str,
        entries_max: int,
        bytes_max: int,
        share: OutboxShare | None = None,
        put_s_max: float = APPEND_S_MAX,
        held_bytes_max: int = HELD_BYTES_MAX,
        news: Callable[[], Redis] | None = None,
    ) -> None:
        """Set up; nothing is sent before `run`.

        Args:
            client: it must not repeat commands by itself: puts are repeated here, with care. Not closed here.
            process: a name that no other process on this store uses, now or before.
            entries_max: envelopes in one outbox.
            bytes_max: their bytes, with about a hundred for each.
            share: what one sender may have.
            put_s_max: how long a put is tried while the store does not answer.
            held_bytes_max: see `HELD_BYTES_MAX`.
            news: makes the connection that listens to other processes; by default `client` is used, which has to be
                a single server's.
        """
        self._client: Any = client  # the types of both clients' commands differ without need
        self._calls = script_calls(client)
        self._cluster = is_cluster(client)
        self._news = news
        self._process = process
        self._entries_max = entries_max
        self._bytes_max = bytes_max
        self._share = share or OutboxShare()
        self._put_s_max = put_s_max
        self._batch_number = 0
        self._lone: dict[str, QueuedEnvelope] = {}
        """By relay: an envelope that was alone in the outbox when it was put, and was not read yet."""
        self._closing = asyncio.Event()
        self._puts: Batcher[_Put, int] = Batcher(
            self._put_batch,
            lambda item: len(item.data) + _ENTRY_BYTES,
            lambda: OutboxFailed("the relay is shutting down"),
            batch_items_max=BATCH_ITEMS_MAX,
            batch_bytes_max=BATCH_BYTES_MAX,
            held_items_max=HELD_ITEMS_MAX,
            held_bytes_max=held_bytes_max,
        )

    async def run(self) -> None:
        """Carry out puts until `close`."""
        puts = asyncio.create_task(self._puts.run())
        try:
            await self._closing.wait()
        finally:
            await end_tasks([puts])

    async def close(self, patience_s: float = CLOSE_S_MAX) -> None:
        """Finish what is being put, as far as the store answers. Idempotent."""
        try:
            async with asyncio.timeout(patience_s):
                await self._puts.idle()
        except TimeoutError:
            event(_LOG, logging.ERROR, "the store does not answer, closing without it")
        self._closing.set()
        await self._calls.close()

    # --- putting ------------------------------------------------------------------------------------------------------

    def put(
        self, name: str, data: bytes, expires_at_s: int, tried: str = "", payers: str = ""
    ) -> "asyncio.Future[int]":
        """Append an envelope. Envelopes that are put in one turn of the event loop travel together, in order.

        Args:
            name: of the relay.
            data: the envelope as it came.
            expires_at_s: Unix seconds.
            tried: see `QueuedEnvelope`.
            payers: who counts as its sender, see `Mailboxes.append`.

        Returns:
            a future: how many wait there now. It fails with `OutboxFull` or `OutboxFailed`.
        """
        return self._puts.submit(_Put(name, data, expires_at_s, tried, payers))

    def has_room(self) -> bool:
        """Whether `room` would not wait."""
        return self._puts.has_room

    async def room(self) -> None:
        """Wait while more is being put than may be held in memory."""
        await self._puts.room()

    async def _put_batch(self, batch: Sequence[_Put]) -> list[int | Exception]:
        self._batch_number += 1
        give_up_at = asyncio.get_running_loop().time() + self._put_s_max
        for item in batch:
            self._lone.pop(item.name, None)
        stored = await by_group(batch, lambda item: item.name, partial(self._put_group, give_up_at))
        if len(batch) == 1:
            self._keep_lone(batch[0], stored[0])
        return [each if isinstance(each, Exception) else each.depth for each in stored]

    def _keep_lone(self, item: _Put, stored: _Stored | Exception) -> None:
        if not isinstance(stored, Exception) and stored.depth == 1 and len(item.data) <= LONE_BYTES_MAX:
            self._lone[item.name] = QueuedEnvelope(stored.id, item.data, item.expires_at_s, item.tried, item.payers)

    async def _put_group(self, give_up_at: float, items: Sequence[_Put]) -> list[_Stored | Exception]:
        name = items[0].name
        marker = outbox_marker_key(name, self._process)
        send = partial(self._send, name, items, str(self._batch_number), marker, _MARKER_S)
        try:
            answer = await persist(send, give_up_at, _LOG, (RETRY_S, RETRY_S))
        except STORE_ERRORS as error:
            return [_failed(error)] * len(items)
        return [self._result(name, text) for text in answer.split(b" ")[1:]]

    async def _send(
        self, name: str, items: Sequence[_Put], batch: str, marker: str, marker_s: int, *, strict: bool = False
    ) -> bytes:
        keys = [*_keys(name), marker, outbox_lease_key(name)]
        arguments: list[Any] = [
            batch,
            self._process,
            name,
            OUTBOX_CALLS,
            self._entries_max,
            self._bytes_max,
            KEYS_S_MAX,
            marker_s,
            _ENTRY_BYTES,
            int(strict),
            self._share.entries,
            self._share.bytes,
            self._share.all_entries,
            self._share.all_bytes,
        ]
        for item in items:
            arguments += (item.data, item.expires_at_s, item.tried, item.payers)
        large = any(len(item.data) >= LARGE_BYTES for item in items)
        if not self._cluster:
            return bytes(await self._calls.run(_PUT, [*keys, OUTBOXES, OUTBOX_SHARES], arguments, large=large))
        await self._client.sadd(OUTBOXES, name)  # its slot is another one
        answer = await self._calls.run(_PUT, keys, arguments, large=large)
        await self._client.sadd(OUTBOXES, name)  # again: `forget` may have come in between
        return bytes(answer)

    def _result(self, name: str, text: bytes) -> _Stored | Exception:
        if text == b"count":
            return OutboxFull(f"outbox for relay {name} is full: {self._entries_max} messages wait")
        if text == b"bytes":
            return OutboxFull(f"outbox for relay {name} is full: {self._bytes_max} bytes may wait")
        if text == b"share":
            return OutboxFull(f"too much of yours waits for other relays, above all for {name}")
        if text.startswith(b"!"):
            return OutboxFailed("redis error: " + text[1:].decode(errors="replace").replace("\t", " "))
        count, _, entry_id = text.partition(b":")
        return _Stored(int(count), entry_id.decode())

    # --- from a mailbox -----------------------------------------------------------------------------------------------

    async def move_in(self, name: str, mailbox: str, envelopes: Sequence[MovedEnvelope]) -> int:
        """Append the oldest envelopes of a mailbox, in their order. They are to be removed there afterwards.

        Args:
            name: of the relay.
            mailbox: where they are from.
            envelopes: at least one.

        Returns:
            how many of them, from the first one on, are in the outbox; the others do not fit.
        """
        self._lone.pop(name, None)
        self._batch_number += 1
        ids = ",".join(each.id for each in envelopes)
        items = [_Put(name, each.data, each.expires_at_s, "") for each in envelopes]
        marker = _moved_marker(name, mailbox)
        send = partial(
            self._send, name, items, f"{ids};{self._process};{self._batch_number}", marker, _MOVED_MARKER_S, strict=True
        )
        await _told(self._client.set(moved_key(mailbox), name, ex=_MOVED_MARKER_S))
        give_up_at = asyncio.get_running_loop().time() + self._put_s_max
        answer: bytes = await _told(persist(send, give_up_at, _LOG, (RETRY_S, RETRY_S)))
        return len(_ids_moved(answer))

    async def moved(self, mailbox: str) -> frozenset[str]:
        """The entries of a mailbox that its last move put into an outbox: a process that died may not have removed them
        from the mailbox."""
        name: bytes | None = await _told(self._client.get(moved_key(mailbox)))
        if name is None:
            return frozenset()
        return frozenset(_ids_moved(await _told(self._client.get(_moved_marker(name.decode(), mailbox))) or b""))

    # --- emptying -----------------------------------------------------------------------------------------------------

    async def read(self, name: str, after: str, until: str = NEWEST) -> OutboxPage:
        """The oldest entries after `after` and up to `until`: at most `PAGE_ENTRIES_MAX`, and none behind the one that
        reaches `PAGE_BYTES_MAX`."""
        lone = self._lone.pop(name, None)
        if lone is not None and until == NEWEST and _position(lone.id) > _position(after):
            return OutboxPage([lone], lone.id, [], complete=True)
        limits = [PAGE_ENTRIES_MAX, PAGE_BYTES_MAX]
        complete, raw = await _told(self._calls.run(_READ, [outbox_key(name)], [after, *limits, until]))
        entries, damaged = [], []
        for id_bytes, values in raw:
            entry_id = id_bytes.decode()
            fields = dict(zip(values[::2], values[1::2], strict=True))
            expires = fields.get(b"x", b"")
            if values[0] == b"_" and expires.isdigit():
                tried = fields.get(b"t", b"").decode(errors="replace")
                payers = fields.get(b"s", b"").decode(errors="replace")
                entries.append(QueuedEnvelope(entry_id, fields[b"_"], int(expires), tried, payers))
            else:
                damaged.append(entry_id)
        return OutboxPage(entries, raw[-1][0].decode() if raw else after, damaged, bool(complete))

    async def newest(self, name: str) -> str:
        """The id of the newest entry; `START` when nothing waits."""
        found: Any = await _told(self._client.xrevrange(outbox_key(name), count=1))
        return found[0][0].decode() if found else START

    async def remove(self, name: str, ids: Sequence[str]) -> None:
        """Take entries out. Those that are gone already do not matter."""
        if ids:
            self._lone.pop(name, None)
            keys = _keys(name) if self._cluster else [*_keys(name), OUTBOX_SHARES]
            await _told(self._calls.run(_REMOVE, keys, [_ENTRY_BYTES, *ids]))

    async def forget_shares(self) -> None:
        """Nothing waits for any relay: begin to count anew, so that no mistake lasts."""
        await _told(self._client.delete(OUTBOX_SHARES))

    async def names(self) -> list[str]:
        """The relays for which something waits, or waited, in order."""
        members: Any = await _told(self._client.smembers(OUTBOXES))
        return sorted(member.decode() for member in members)

    async def look(self, names: Sequence[str], *, lease_ms: int = 0) -> list[OutboxView]:
        """What is known about these.

        Args:
            names: of relays.
            lease_ms: when above 0, this process renews its leases for this long, and takes those that are free where
                something waits.
        """
        return await _told(by_group(names, lambda name: name, partial(self._look_at, lease_ms))) if names else []

    async def _look_at(self, lease_ms: int, names: Sequence[str]) -> list[OutboxView]:
        keys = [*_keys(names[0]), outbox_lease_key(names[0])]
        count, owner, oldest, state = await self._calls.run(_LOOK, keys, [self._process, lease_ms])
        size, health, paused, retry, drain = state
        view = OutboxView(
            count=count,
            size_bytes=_number(size),
            oldest_at_s=_number(oldest.partition(b"-")[0]) / 1000,
            mine=owner == self._process.encode(),
            owner=owner.decode(errors="replace"),
            health=health,
            orders=OperatorFlags(paused == b"1", retry == b"1", drain == b"1"),
        )
        return [view] * len(names)

    async def release(self, name: str) -> None:
        """Give a lease back; harmless if another process holds it."""
        await _told(self._calls.run(_RELEASE, [outbox_lease_key(name)], [self._process]))

    async def forget(self, name: str) -> None:
        """Drop a relay from `names`, unless something waits for it."""
        if await _told(self._client.xlen(outbox_key(name))) == 0:
            await _told(self._client.srem(OUTBOXES, name))
            if await _told(self._client.xlen(outbox_key(name))) > 0:
                await _told(self._client.sadd(OUTBOXES, name))

    # --- what is known, and ordered -----------------------------------------------------------------------------------

    async def save(self, name: str, health: bytes) -> None:
        """Remember how the relay is doing."""
        await self._note(name, health=health)

    async def order(self, name: str, *, paused: bool | None = None, retry: bool = False, drain: bool = False) -> None:
        """Leave an order for the process that empties this outbox."""
        orders = {"paused": paused, "retry": retry or None, "drain": drain or None}
        await self._note(name, **{field: b"%d" % value for field, value in orders.items() if value is not None})
        await _told(self._client.sadd(OUTBOXES, name))
        await _told(self._client.publish(OUTBOX_CALLS, name))

    async def obeyed(self, name: str) -> None:
        """`retry` and `drain` have been done."""
        await self._note(name, retry=b"", drain=b"")

    async def _note(self, name: str, **values: bytes) -> None:
        """Change the state of an outbox; an empty value deletes the field."""
        words = [word for field in values.items() for word in field]
        await _told(self._calls.run(_NOTE, [outbox_state_key(name)], [KEYS_S_MAX, *words]))

    async def calls(self) -> AsyncIterator[str]:
        """Names of relays for which another process has just put something; endless. Some may be missed."""
        while True:
            client = self._client if self._news is None else self._news()
            listener = client.pubsub()
            try:
                await listener.subscribe(OUTBOX_CALLS)
                while True:
                    message = await listener.get_message(ignore_subscribe_messages=True, timeout=None)
                    if message is not None:
                        name = message["data"].decode(errors="replace")
                        self._lone.pop(name, None)  # it is not alone any more
                        yield name
            except STORE_ERRORS as error:
                event(_LOG, logging.DEBUG, "the store's channel is lost", reason=type(error).__name__)
            finally:
                await listener.aclose()
                if client is not self._client:
                    await client.aclose()
            await asyncio.sleep(CALLS_RETRY_S)


def _position(entry_id: str) -> tuple[int, int]:
    """Ids are milliseconds and a number within them."""
    milliseconds, _, number = entry_id.partition("-")
    return int(milliseconds), int(number)


def _keys(name: str) -> list[str]:
    return [outbox_key(name), outbox_state_key(name)]


def _moved_marker(name: str, mailbox: str) -> str:
    return outbox_marker_key(name, f"mailbox {mailbox}")


def _ids_moved(answer: bytes) -> list[str]:
    """The entries of a mailbox that a batch put into an outbox, from the answer of `put.lua`."""
    batch, _, results = answer.partition(b" ")
    ids = batch.partition(b";")[0]
    moved = takewhile(lambda result: result[:1].isdigit(), results.split(b" "))
    return [entry_id.decode() for entry_id, _ in zip(ids.split(b","), moved, strict=False)]


async def _told(answer: Any) -> Any:
    try:
        return await answer
    except STORE_ERRORS as error:
        raise _failed(error) from error


def _failed(error: Exception) -> OutboxFailed:
    """The server's own words, but nothing about where it is."""
    if says_no(error):
        return OutboxFailed(f"redis error: {error}")
    return OutboxFailed(f"the store does not answer ({type(error).__name__})")


def _number(text: bytes | None) -> int:
    return int(text) if text and text.isdigit() and len(text) < 16 else 0

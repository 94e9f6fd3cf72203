"""Outboxes: FIFO queues of envelopes for other relays, one Redis stream per relay.

Entry fields: `_` the envelope, `x` its expiry, `t` the relays already tried. Outboxes outlive the process and may be
shared by several processes; the holder of an outbox's lease consumes it. A full outbox rejects new envelopes.

Puts from one event loop iteration are batched into one call per outbox. A call whose response was lost is retried; a
marker key in Redis makes it idempotent. An envelope that is alone in its outbox is also cached in memory, which saves
the sender a read.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from redis.asyncio import Redis

from relay.federation.outbound.outbox_index import OutboxIndex, Polls
from relay.federation.outbound.outbox_records import (
    MovedEnvelope,
    OutboxFailed,
    OutboxFull,
    OutboxPage,
    OutboxShare,
    OutboxView,
    ids_moved,
    parse_entries,
    parse_number,
    parse_view,
    position,
)
from relay.federation.outbound.transport import QueuedEnvelope
from relay.mailboxes.base import APPEND_S_MAX
from relay.mailboxes.scripts import READ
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
from relay.store.lanes import batcher_for
from relay.store.lease import RELEASE
from relay.store.script_calls import script_calls
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.connection import LARGE_BYTES
from rmb_peer.store.lua_folder import LuaFolder
from rmb_peer.store.script import KeyedScript

START = "0-0"
NEWEST = "+"
"""Stream ids that sort before and after every entry."""

PAGE_ENTRIES_MAX = 64
"""Maximum number of envelopes returned by one read from an outbox."""

PAGE_BYTES_MAX = 1024 * 1024
"""Soft size limit of one read from an outbox: the read stops after the entry that reaches it."""

LIFETIME_S_MAX = 7 * 24 * 3600
"""Maximum time an envelope stays in an outbox, regardless of its TTL; the same as in mailboxes."""

BATCH_ITEMS_MAX = 500
BATCH_BYTES_MAX = 4 * 1024 * 1024
"""Maximum bytes of envelopes appended to outboxes in one batch; the same as for mailboxes."""

HELD_ITEMS_MAX = 2 * BATCH_ITEMS_MAX
"""Maximum number of envelopes buffered for writing to outboxes; beyond it, the relay pauses reading from clients."""

HELD_BYTES_MAX = 32 * 1024 * 1024
"""Maximum bytes of envelopes that wait in memory to be written to outboxes in Redis.

This is room for two envelopes of the maximum size. Writes to mailboxes have a separate buffer.
"""

KEYS_S_MAX = LIFETIME_S_MAX + 24 * 3600
"""TTL of an outbox's Redis keys: an abandoned outbox expires a day after its last envelope."""

RETRY_S = 0.25
"""Seconds between attempts to append a batch of envelopes to an outbox while Redis is unavailable."""

CALLS_RETRY_S = 1.0
"""Seconds to wait before subscribing again to the outboxes' Redis notification channel after losing it."""

CLOSE_S_MAX = 3.0
"""How long closing the outboxes waits for buffered envelopes to be written to Redis."""

LONE_BYTES_MAX = 16 * 1024
"""Maximum size in bytes of an envelope that is cached in memory to save a read from its outbox in Redis.

An envelope is cached only if it is the only one in its outbox. The cache takes at most 16 MB for a thousand relays.
"""

_MARKER_S = 300
"""TTL of the Redis key that marks a batch of envelopes as appended to an outbox.

The key stops a retry from appending the batch twice, so it must outlive all retries.
"""

_MOVED_MARKER_S = 24 * 3600
"""TTL of the Redis keys that record which mailbox entries were copied to an outbox, so that none is copied twice.

It covers a relay that crashes mid-move and restarts within a day.
"""

ENTRY_BYTES = 100
"""Bytes added to each envelope's size when an outbox's byte limit is checked, so that empty envelopes count too."""

_lua = LuaFolder("relay/federation/outbound")
_PUT, _REMOVE, _LOOK, _NOTE, _PICK = (
    KeyedScript(_lua(name)) for name in ("put.lua", "remove.lua", "look.lua", "note.lua", "pick.lua")
)
_READ = KeyedScript(READ)
_RELEASE = KeyedScript(RELEASE)

_LOG = get_logger("federation")


@dataclass(frozen=True, slots=True)
class _Put:
    name: str
    data: bytes
    expires_at_s: int
    tried: str
    payers: str = ""


class _Stored(NamedTuple):
    depth: int
    id: str


class Outboxes:
    """The outboxes of all remote relays in one Redis, addressed by normalised relay name.

    Each coroutine raises `OutboxFailed` if Redis is unavailable. Start `run` as a task, and call `close` at the end.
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
        """Create the outboxes; nothing is written before `run`.

        Args:
            client: a Redis client without automatic retries, since puts are retried idempotently here. Not closed here.
            process: a name that no other process on this Redis has ever used.
            entries_max: the maximum number of envelopes per outbox.
            bytes_max: the maximum bytes per outbox, including about 100 of overhead per entry.
            share: how many envelopes and bytes one sender may have queued for relays that are failing.
            put_s_max: how long writing an envelope is retried while Redis is unavailable.
            held_bytes_max: the maximum bytes of envelopes that wait in memory to be written to Redis.
            news: creates the pub/sub connection; by default `client` is used, which must then not be a cluster client.
        """
        self._client: Any = client  # the standalone and cluster clients have incompatible type hints
        self._calls = script_calls(client)
        self._cluster = is_cluster(client)
        self._index = OutboxIndex(client)
        self._polls = Polls[list[OutboxView]]()
        self._make_subscriber = news
        self._process = process
        self._entries_max = entries_max
        self._bytes_max = bytes_max
        self._share = share or OutboxShare()
        self._put_s_max = put_s_max
        self._batch_number = 0
        self._lone: dict[str, QueuedEnvelope] = {}
        """Cache that lets `read` return a newly queued envelope without querying Redis, by relay name.

        An envelope is cached only if its outbox was otherwise empty, and only until it is read.
        """
        self._closing = asyncio.Event()
        self._puts: Batcher[_Put, int] = batcher_for(
            client,
            self._put_batch,
            lambda item: len(item.data) + ENTRY_BYTES,
            lambda: OutboxFailed("the relay is shutting down"),
            tag_of=lambda item: item.name,
            full=lambda: OutboxFailed("too much waits for the Redis shard of this outbox"),
            batch_items_max=BATCH_ITEMS_MAX,
            batch_bytes_max=BATCH_BYTES_MAX,
            held_items_max=HELD_ITEMS_MAX,
            held_bytes_max=held_bytes_max,
        )

    async def run(self) -> None:
        """Write the envelopes that `put` has buffered to their Redis streams, in batches, until `close` is called."""
        puts = asyncio.create_task(self._puts.run())
        try:
            await self._closing.wait()
        finally:
            await end_tasks([puts])

    async def close(self, patience_s: float = CLOSE_S_MAX) -> None:
        """Wait up to `patience_s` seconds for buffered envelopes to be written to Redis, then stop `run`.

        Idempotent.
        """
        try:
            async with asyncio.timeout(patience_s):
                await self._puts.idle()
        except TimeoutError:
            event(_LOG, logging.ERROR, "Redis does not respond; closing the outboxes with puts pending")
        self._closing.set()
        await self._polls.close()
        await self._calls.close()

    # --- appending ----------------------------------------------------------------------------------------------------

    def put(
        self, name: str, data: bytes, expires_at_s: int, tried: str = "", payers: str = ""
    ) -> "asyncio.Future[int]":
        """Append an envelope to a relay's outbox. Calls from one event loop iteration are batched, in order.

        Args:
            name: the relay's name.
            data: the envelope as received.
            expires_at_s: when the envelope expires, in Unix seconds.
            tried: the relays to which delivery of this envelope was already attempted, see `QueuedEnvelope`.
            payers: space-separated names of the senders whose quotas the envelope counts against, see
                `Mailboxes.append`.

        Returns:
            a future with the new length of the outbox. It fails with `OutboxFull` or `OutboxFailed`.
        """
        return self._puts.submit(_Put(name, data, expires_at_s, tried, payers))

    def has_room(self) -> bool:
        """Return whether the write buffer has free capacity, so that `room` would return at once."""
        return self._puts.has_room

    async def room(self) -> None:
        """Wait until the in-memory buffer of envelopes that are not yet written to Redis has room for more."""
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
            ENTRY_BYTES,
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
        await self._index.add(name)  # this key is in a different cluster slot
        answer = await self._calls.run(_PUT, keys, arguments, large=large)
        await self._index.add(name)  # again, in case `forget` ran in between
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

    # --- mailbox migration --------------------------------------------------------------------------------------------

    async def move_in(self, name: str, mailbox: str, envelopes: Sequence[MovedEnvelope]) -> int:
        """Append a mailbox's oldest envelopes to an outbox, in order. The caller then removes them from the mailbox.

        Args:
            name: the relay's name.
            mailbox: the source mailbox.
            envelopes: at least one envelope.

        Returns:
            the number of leading envelopes that were appended; the rest do not fit.
        """
        self._lone.pop(name, None)
        self._batch_number += 1
        ids = ",".join(each.id for each in envelopes)
        items = [_Put(name, each.data, each.expires_at_s, "") for each in envelopes]
        marker = _moved_marker(name, mailbox)
        send = partial(
            self._send, name, items, f"{ids};{self._process};{self._batch_number}", marker, _MOVED_MARKER_S, strict=True
        )
        await _wrap_errors(self._client.set(moved_key(mailbox), name, ex=_MOVED_MARKER_S))
        give_up_at = asyncio.get_running_loop().time() + self._put_s_max
        answer: bytes = await _wrap_errors(persist(send, give_up_at, _LOG, (RETRY_S, RETRY_S)))
        return len(ids_moved(answer))

    async def moved(self, mailbox: str) -> frozenset[str]:
        """Return the ids of the mailbox entries that the last `move_in` appended to an outbox.

        After a crash they may still be in the mailbox.
        """
        name: bytes | None = await _wrap_errors(self._client.get(moved_key(mailbox)))
        if name is None:
            return frozenset()
        return frozenset(ids_moved(await _wrap_errors(self._client.get(_moved_marker(name.decode(), mailbox))) or b""))

    # --- consuming ----------------------------------------------------------------------------------------------------

    async def read(self, name: str, after: str, until: str = NEWEST) -> OutboxPage:
        """Return the oldest entries of a relay's outbox with ids after `after`, up to and including `until`.

        The page is limited by `PAGE_ENTRIES_MAX` and `PAGE_BYTES_MAX`.
        """
        lone = self._lone.pop(name, None)
        if lone is not None and until == NEWEST and position(lone.id) > position(after):
            return OutboxPage([lone], lone.id, [], complete=True)
        limits = [PAGE_ENTRIES_MAX, PAGE_BYTES_MAX]
        complete, raw = await _wrap_errors(self._calls.run(_READ, [outbox_key(name)], [after, *limits, until]))
        entries, damaged = parse_entries(raw)
        return OutboxPage(entries, raw[-1][0].decode() if raw else after, damaged, bool(complete))

    async def pick(self, name: str, ids: Sequence[str]) -> list[QueuedEnvelope]:
        """Return those of the entries `ids` that are still in a relay's outbox."""
        return parse_entries(await _wrap_errors(self._calls.run(_PICK, [outbox_key(name)], list(ids))))[0]

    async def newest(self, name: str) -> str:
        """Return the id of the newest entry in a relay's outbox, or `START` if it is empty."""
        found: Any = await _wrap_errors(self._client.xrevrange(outbox_key(name), count=1))
        return found[0][0].decode() if found else START

    async def remove(self, name: str, ids: Sequence[str]) -> None:
        """Remove entries from a relay's outbox, ignoring unknown ids."""
        if ids:
            self._lone.pop(name, None)
            keys = _keys(name) if self._cluster else [*_keys(name), OUTBOX_SHARES]
            await _wrap_errors(self._calls.run(_REMOVE, keys, [ENTRY_BYTES, *ids]))

    async def forget_shares(self) -> None:
        """Reset the Redis counters that enforce sender quotas.

        They count how much each sender has queued across all outboxes. This is called when all outboxes are empty, to
        clear any counting errors that have built up.
        """
        if not self._cluster:
            await _wrap_errors(self._client.delete(OUTBOX_SHARES))

    async def names(self) -> list[str]:
        """Return the sorted names of the remote relays that have an outbox, including those whose outbox is empty."""
        names: list[str] = await _wrap_errors(self._index.names())
        return names

    async def look(self, names: Sequence[str], *, lease_ms: int = 0) -> list[OutboxView]:
        """Return the state of the given relays' outboxes, and optionally renew their leases.

        A lease is an expiring Redis lock that makes one process the only sender of an outbox.

        Args:
            names: the relays' names.
            lease_ms: if above 0, renew this process's leases for this long, and acquire free leases of non-empty
                outboxes.
        """
        return await _wrap_errors(by_group(names, lambda name: name, partial(self._look_at, lease_ms))) if names else []

    async def charged(self, name: str, payer: str) -> tuple[int, int]:
        """Return the entries and bytes in a relay's outbox that count against `payer`."""
        found = await _wrap_errors(self._client.hget(outbox_state_key(name), f"${payer}"))
        count, _, size = (found or b"").partition(b" ")
        return parse_number(count), parse_number(size)

    async def poll(self, names: Sequence[str], lease_ms: int) -> dict[str, OutboxView]:
        """Do the same as `look`, by name. On a cluster, omit the outboxes whose shard does not respond."""
        if not self._cluster:
            return dict(zip(names, await self.look(names, lease_ms=lease_ms), strict=True))
        views = await self._polls.poll(names, lambda name: self._look_at(lease_ms, [name]))
        return {name: view for name, (view,) in views.items()}

    async def _look_at(self, lease_ms: int, names: Sequence[str]) -> list[OutboxView]:
        keys = [*_keys(names[0]), outbox_lease_key(names[0])]
        reply = await self._calls.run(_LOOK, keys, [self._process, lease_ms])
        return [parse_view(reply, self._process)] * len(names)

    async def release(self, name: str) -> None:
        """Release the lease (an expiring Redis lock) that makes this process the only sender of a relay's outbox.

        Do nothing if this process does not hold it.
        """
        await _wrap_errors(self._calls.run(_RELEASE, [outbox_lease_key(name)], [self._process]))

    async def forget(self, name: str) -> None:
        """Remove a relay from the Redis set of relays that have an outbox, if its outbox is empty."""
        if await _wrap_errors(self._client.xlen(outbox_key(name))) == 0:
            await _wrap_errors(self._index.remove(name))
            if await _wrap_errors(self._client.xlen(outbox_key(name))) > 0:
                await _wrap_errors(self._index.add(name))

    # --- health and operator commands ---------------------------------------------------------------------------------

    async def save(self, name: str, health: bytes) -> None:
        """Store the serialised failure count and backoff (`health`) of remote relay `name` in Redis.

        The value is kept with the relay's outbox, and `look` returns it.
        """
        await self._set_state(name, health=health)

    async def order(self, name: str, *, paused: bool | None = None, retry: bool = False, drain: bool = False) -> None:
        """Store an operator's command for a relay's outbox, and notify the process that sends the outbox's envelopes.

        Args:
            name: the relay's name.
            paused: true stops sending, false resumes it, `None` changes nothing.
            retry: skip the backoff and retry now.
            drain: reroute every queued envelope to another relay, or fail it.
        """
        orders = {"paused": paused, "retry": retry or None, "drain": drain or None}
        await self._set_state(name, **{field: b"%d" % value for field, value in orders.items() if value is not None})
        await _wrap_errors(self._client.sadd(OUTBOXES, name))
        await _wrap_errors(self._client.publish(OUTBOX_CALLS, name))

    async def obeyed(self, name: str) -> None:
        """Clear the operator's executed `retry` and `drain` commands for the outbox of relay `name`.

        `retry` skips the backoff. `drain` empties the outbox by rerouting or failing each envelope.
        """
        await self._set_state(name, retry=b"", drain=b"")

    async def _set_state(self, name: str, **values: bytes) -> None:
        """Update the stored state of the outbox for relay `name`.

        The state is a Redis hash that holds the operator's commands and the relay's health. Each keyword sets one
        field; an empty value deletes the field.
        """
        words = [word for field in values.items() for word in field]
        await _wrap_errors(self._calls.run(_NOTE, [outbox_state_key(name)], [KEYS_S_MAX, *words]))

    async def calls(self) -> AsyncIterator[str]:
        """Yield, forever, the names of relays whose outboxes another process has changed. Notifications may be lost."""
        while True:
            client = self._client if self._make_subscriber is None else self._make_subscriber()
            listener = client.pubsub()
            try:
                await listener.subscribe(OUTBOX_CALLS)
                while True:
                    message = await listener.get_message(ignore_subscribe_messages=True, timeout=None)
                    if message is not None:
                        name = message["data"].decode(errors="replace")
                        self._lone.pop(name, None)  # the cached envelope may no longer be the only one
                        yield name
            except STORE_ERRORS as error:
                event(_LOG, logging.DEBUG, "lost the subscription to outbox notifications", reason=type(error).__name__)
            finally:
                await listener.aclose()
                if client is not self._client:
                    await client.aclose()
            await asyncio.sleep(CALLS_RETRY_S)


def _keys(name: str) -> list[str]:
    return [outbox_key(name), outbox_state_key(name)]


def _moved_marker(name: str, mailbox: str) -> str:
    return outbox_marker_key(name, f"mailbox {mailbox}")


async def _wrap_errors(answer: Any) -> Any:
    try:
        return await answer
    except STORE_ERRORS as error:
        raise _failed(error) from error


def _failed(error: Exception) -> OutboxFailed:
    """Convert a Redis error into `OutboxFailed`, keeping the server's message but not its address."""
    if says_no(error):
        return OutboxFailed(f"redis error: {error}")
    return OutboxFailed(f"Redis does not respond ({type(error).__name__})")

"""Mailboxes as Redis or Valkey streams, in the layout that other relays use (spec rmb 6.7).

Key `stream:<twin>` or `stream:<twin>:<session>`; one field, `_`, holds the serialised envelope. An entry of any other
shape cannot be delivered: it is deleted when it is read, and counted (spec rmb 10.7). See DESIGN.md.
"""

import asyncio
import logging
import re
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from relay.mailboxes.appender import RETRY_S, Append, Appender
from relay.mailboxes.base import (
    APPEND_S_MAX,
    LIFETIME_S,
    LOOK_THROUGH_S,
    PAGE_BYTES_MAX,
    PAGE_ENTRIES_MAX,
    SLACK_S,
    EntryId,
    Mailboxes,
    MailboxFailed,
    OnDropped,
    OnFull,
    Page,
    Receipt,
    StoredEnvelope,
    Then,
)
from relay.mailboxes.layout import Layout
from relay.mailboxes.retention import Retention
from relay.mailboxes.scripts import FIELD, READ, REMOVE, failed, id_text, read_id, refused
from relay.mailboxes.usage_changes import UsageChanges
from relay.store.batcher import Batcher, settle
from relay.store.client import STORE_ERRORS, Store, is_cluster, persist, topology_of
from relay.store.keys import (
    mailbox_field,
    shares_key,
    stored_key,
)
from relay.store.lanes import batcher_for
from relay.store.script_calls import script_calls
from rmb_peer.protocol.address import Address
from rmb_peer.runtime.concurrency.tasks import TaskGroup, TaskSet, end_tasks
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.script import KeyedScript
from rmb_peer.store.slots import Node, slot_of

BATCH_ITEMS_MAX = 500
"""Maximum number of envelopes appended to mailboxes in one Redis call.

Larger batches gain nothing and delay other Redis clients.
"""

BATCH_BYTES_MAX = 4 * 1024 * 1024
"""Maximum bytes of envelopes appended to mailboxes in one Redis call; a larger envelope gets a call of its own."""

HELD_ITEMS_MAX = 2 * BATCH_ITEMS_MAX
"""Maximum number of envelopes in memory that wait to be appended to a mailbox: one batch being written to Redis and one
being collected.

Above this, the relay stops reading from clients, so that it accepts envelopes no faster than it can deliver them.
"""

HELD_BYTES_MAX = 64 * 1024 * 1024
"""Maximum bytes of envelopes in memory that wait to be written to mailboxes: four of the maximum size."""

READS_MAX = 8
"""Maximum concurrent reads of mailbox entries from one server; bounds memory when all sessions reconnect together."""

PING_S_MAX = 2.0
"""Timeout of a Redis ping, after which Redis counts as unhealthy."""

CLOSE_S_MAX = 3.0
"""Maximum seconds to wait for pending writes and deletions when the mailbox store is closed."""

REMOVALS_MAX = 100
"""Maximum number of mailboxes from which one Lua script call deletes entries.

The limit exists because the script reads each deleted entry to get its size. It may read up to 24 MiB per mailbox,
which is the most that a client can leave unacknowledged.
"""

_READ = KeyedScript(READ)

_LOG = get_logger("mailboxes")


class _Delete(NamedTuple):
    owner: Address
    ids: tuple[EntryId, ...]


class RedisMailboxes(Mailboxes):
    """The relay's mailboxes (queues of undelivered envelopes), stored as streams on a Redis or Valkey server or
    cluster.

    Run `run` as a task.
    """

    def __init__(
        self,
        client: Store,
        *,
        process: str,
        retention: Retention | None = None,
        on_poison: Callable[[int], None] = lambda count: None,
        on_dropped: OnDropped = lambda data: None,
        on_full: OnFull = lambda owner, limit: None,
        now_s: Callable[[], float] = time.time,
        stored_bytes: Callable[[], int] = lambda: 0,
        append_s_max: float = APPEND_S_MAX,
        held_bytes_max: int = HELD_BYTES_MAX,
        others: Callable[[], Mapping[str, bool]] = dict,
    ) -> None:
        """Create the mailbox store; nothing is sent before `run`.

        Args:
            client: a Redis client without automatic retries, because appends are retried here with deduplication. For a
                single server, scripts use separate connections to its address; see `script_calls`. The caller closes
                it.
            process: a name that no other process on this Redis uses or has used.
            retention: the storage limits.
            on_poison: called with the number of malformed entries that were deleted.
            on_dropped: called for each entry that was evicted for a newer one.
            on_full: called for each rejected append, with the exceeded limit.
            now_s: returns the Unix time in seconds.
            stored_bytes: returns the last known total of stored bytes; used only on a cluster.
            append_s_max: see `APPEND_S_MAX`.
            held_bytes_max: see `HELD_BYTES_MAX`.
            others: returns the names of the other live processes, each with whether the caller notifies it of appends
                itself, by `Receipt.elsewhere`.
        """
        self._client: Any = client  # the plain and cluster clients have needlessly different types
        self._layout = Layout(cluster=is_cluster(client))
        self._retention = retention or Retention()
        self._on_poison = on_poison
        self._now_s = now_s
        self._calls = script_calls(client)
        self._reads = script_calls(client)
        """Separate Redis connection for reading mailbox entries, so that replies to appends do not queue behind large
        reads.
        """
        self._topology = topology_of(client)
        self.usage_changes = None if self._topology is None else UsageChanges(self._calls, self._topology)
        """On a cluster, what this process has stored and removed."""
        self._calls = self.usage_changes or self._calls
        self._reading: defaultdict[Node | None, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(READS_MAX))
        self._closing = asyncio.Event()
        self._pages: TaskSet[asyncio.Task[Page | MailboxFailed]] = TaskSet()
        self._appender = Appender(
            client,
            self._layout,
            self._calls,
            process=process,
            retention=self._retention,
            on_dropped=on_dropped,
            on_full=on_full,
            now_s=now_s,
            stored_bytes=stored_bytes,
            append_s_max=append_s_max,
            others=others,
        )
        self._appends: Batcher[Append, Receipt] = batcher_for(
            client,
            self._appender.append,
            lambda item: len(item.data),
            _closed,
            tag_of=_twin_of,
            full=lambda: MailboxFailed("too much waits for the Redis shard of this twin"),
            batch_items_max=BATCH_ITEMS_MAX,
            batch_bytes_max=BATCH_BYTES_MAX,
            held_items_max=HELD_ITEMS_MAX,
            held_bytes_max=held_bytes_max,
        )
        self._deletes: Batcher[_Delete, None] = batcher_for(
            client,
            self._delete_batch,
            lambda item: 0,
            _closed,
            tag_of=_twin_of,
            batch_items_max=REMOVALS_MAX,
            batch_bytes_max=BATCH_BYTES_MAX,
            held_items_max=HELD_ITEMS_MAX,
            held_bytes_max=held_bytes_max,
        )

    async def run(self) -> None:
        """Execute batched appends and deletes until `close` is called."""
        try:
            async with TaskGroup() as tasks:
                work = (self._appends.run(), self._deletes.run(), self._appender.tell_dropped())
                workers: list[asyncio.Task[None]] = [tasks.create_task(each) for each in work]
                await self._closing.wait()
                await end_tasks([*workers, *self._pages])
        finally:
            await self._calls.close()
            await self._reads.close()

    def append(
        self, owner: Address, data: bytes, lifetime_s: int, *, connected: bool = False, payers: str = ""
    ) -> "asyncio.Future[Receipt]":
        future: asyncio.Future[Receipt] = asyncio.get_running_loop().create_future()
        self.put(owner, data, lifetime_s, partial(settle, future), connected=connected, payers=payers)
        return future

    def put(
        self, owner: Address, data: bytes, lifetime_s: int, then: Then, *, connected: bool = False, payers: str = ""
    ) -> None:
        lifetime_s = min(lifetime_s, self._retention.age_s)
        keep_s = max(lifetime_s + SLACK_S, LIFETIME_S)
        look_at_s = int(self._now_s()) + min(lifetime_s, LOOK_THROUGH_S)
        self._appends.submit_then(Append(owner, data, look_at_s, keep_s, connected, payers), then)

    def has_room(self) -> bool:
        return self._appends.has_room

    def stalled(self) -> int:
        """Return the number of appends that wait for a hanging shard or a moving slot of a cluster."""
        return self._appends.stalled_items

    async def room(self) -> None:
        await self._appends.room()

    async def read(self, owner: Address, after: EntryId) -> Page:
        call = self._pages.keep(asyncio.create_task(self._read(owner, after)))
        page = await asyncio.shield(call)  # cancelling a call would drop its connection
        if isinstance(page, MailboxFailed):
            raise page
        return page

    async def _read(self, owner: Address, after: EntryId) -> Page | MailboxFailed:
        arguments: list[str | int] = [id_text(after), PAGE_ENTRIES_MAX, PAGE_BYTES_MAX]
        server = None if self._topology is None else self._topology.owner(slot_of(str(owner.twin)))
        try:
            async with self._reading[server]:
                complete, raw = await self._reads.run(_READ, [self._layout.mailbox(owner)], arguments)
        except STORE_ERRORS as error:
            return failed(error)
        entries = []
        poison = []
        for id_bytes, fields in raw:
            if len(fields) == 2 and fields[0] == FIELD:
                entries.append(StoredEnvelope(read_id(id_bytes), fields[1]))
            else:
                poison.append(read_id(id_bytes))
        if poison:
            self._discard(owner, poison)
        return Page(entries, read_id(raw[-1][0]) if raw else after, bool(complete))

    def delete(self, owner: Address, ids: Sequence[EntryId]) -> "asyncio.Future[None]":
        future = self._deletes.submit(_Delete(owner, tuple(sorted(ids))))
        future.add_done_callback(_log_failure)
        return future

    async def remove(self, owner: Address, ids: Sequence[EntryId]) -> list[EntryId]:
        item = _Delete(owner, tuple(sorted(ids)))
        try:
            (answer,) = await self._send_removals([item])
        except STORE_ERRORS as error:
            raise failed(error) from error
        if answer.startswith(b"!"):
            raise refused(answer)
        return [entry_id for entry_id, flag in zip(item.ids, answer.decode(), strict=True) if flag == "1"]

    async def size(self, owner: Address) -> tuple[int, int]:
        """Return the number of entries and the bytes in a mailbox, from its counters.

        Raises:
            MailboxFailed: Redis is unavailable.
        """
        try:
            counters = await self._client.hget(stored_key(owner.twin), mailbox_field(owner))
        except STORE_ERRORS as error:
            raise failed(error) from error
        found = re.match(rb"(\d+) (\d+) ", counters or b"")
        return (int(found[1]), int(found[2])) if found else (0, 0)

    async def ping(self) -> None:
        try:
            await asyncio.wait_for(self._client.ping(), PING_S_MAX)
        except (*STORE_ERRORS, TimeoutError) as error:
            raise failed(error) from error

    async def idle(self) -> None:
        """Wait until all pending mailbox writes and deletions have finished."""
        await self._appends.idle()
        await asyncio.sleep(0)  # the last envelope may have been delivered meanwhile: its deletion is submitted now
        await self._deletes.idle()

    async def close(self) -> None:
        if self._closing.is_set():
            return
        try:
            async with asyncio.timeout(CLOSE_S_MAX):
                await self.idle()
        except TimeoutError:
            event(_LOG, logging.ERROR, "Redis is unavailable, closing anyway", bytes=self._appends.held_bytes)
        self._closing.set()

    def _discard(self, owner: Address, poison: list[EntryId]) -> None:
        event(
            _LOG,
            logging.WARNING,
            "entries without exactly one field deleted",
            key=self._layout.mailbox(owner),
            count=len(poison),
        )
        self.delete(owner, poison)
        self._on_poison(len(poison))

    async def _delete_batch(self, batch: Sequence[_Delete]) -> list[Exception | None]:
        return await self._layout.by_group(batch, self._delete_group)

    async def _delete_group(self, batch: Sequence[_Delete]) -> list[Exception | None]:
        try:
            answers = await persist(lambda: self._send_removals(batch), None, _LOG, RETRY_S)
        except STORE_ERRORS as error:
            return [failed(error) for _ in batch]
        return [refused(answer) if answer.startswith(b"!") else None for answer in answers]

    async def _send_removals(self, items: Sequence[_Delete]) -> list[bytes]:
        keys = [self._layout.sums(items[0].owner.twin)]
        arguments = list[str | int]()
        for item in items:
            keys += (self._layout.mailbox(item.owner), stored_key(item.owner.twin), shares_key(item.owner))
            arguments += (mailbox_field(item.owner), len(item.ids), *map(id_text, item.ids))
        answers: list[bytes] = await self._calls.run(REMOVE, keys, arguments)
        return answers


def _twin_of(item: Append | _Delete) -> str:
    return str(item.owner.twin)


def _closed() -> MailboxFailed:
    return MailboxFailed("the relay is shutting down")


def _log_failure(future: "asyncio.Future[None]") -> None:
    """Log the failure of a delete; callers rarely await the future."""
    if not future.cancelled() and (error := future.exception()):
        event(_LOG, logging.ERROR, "delivered entries could not be deleted", reason=str(error))

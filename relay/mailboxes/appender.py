"""Exactly-once appends of envelopes to mailboxes in Redis, even across connection failures.

A batch is one script call (on a cluster: one per twin). If the connection breaks before the reply, it is unknown
whether the batch ran. So the script records the number and result of the last batch, and a retried batch only reads
that result.

The script pushes evicted entries onto a Redis list that belongs to this relay process. Their senders can thus be
notified even if the reply is lost. The script also announces new entries to the relay process that the receiver is
connected to; see `presence_script`.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple, cast

from relay.mailboxes.base import Limit, MailboxFull, OnDropped, OnFull, Place, Receipt
from relay.mailboxes.layout import Layout
from relay.mailboxes.retention import Retention
from relay.mailboxes.scripts import APPEND, failed, refused
from relay.store.client import STORE_ERRORS, Store, persist
from relay.store.keys import (
    appended_key,
    dropped_key,
    mailbox_field,
    presence_field,
    presence_key,
    shares_key,
    stored_key,
)
from relay.store.script_calls import ScriptCalls
from rmb_peer.protocol.address import Address
from rmb_peer.runtime.concurrency.tasks import TaskGroup
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.connection import LARGE_BYTES

RETRY_S = (0.05, 1.0)
"""Initial and maximum retry delay for Redis calls; short, because Redis is nearby."""

DROPPED_BYTES_MAX = 16 * 1024 * 1024
"""Maximum bytes of older envelopes that one Redis call may evict from full mailboxes to make space for new ones.

An append that needs more is rejected. The value equals the maximum envelope size.
"""

_MARKER_S = 300
"""Seconds for which Redis remembers the result of the last batch of mailbox writes.

The saved result keeps a retried batch from being stored twice. This time is longer than a batch is ever retried.
"""

_DROPPED_READ = 100
"""Number of evicted envelopes that one Redis call fetches, so that their senders can be notified."""


_LOG = get_logger("mailboxes")


class Append(NamedTuple):
    """A request to append one envelope to a mailbox.

    Attributes:
        owner: the destination session.
        data: the serialised envelope.
        look_at_s: the Unix time from which the mailbox should be scanned for expired entries.
        keep_s: the minimum TTL of the mailbox.
        connected: whether the session is connected; if so, only the mailbox's own limit and the total limit apply.
        payers: space-separated names of the senders whose storage quotas the envelope counts against.
    """

    owner: Address
    data: bytes
    look_at_s: int
    keep_s: int
    connected: bool
    payers: str


class Appender:
    """Appends batches of envelopes to their mailboxes in Redis.

    The owner must run `tell_dropped` as a task, which reports the envelopes that were evicted from full mailboxes.
    """

    def __init__(
        self,
        client: Store,
        layout: Layout,
        calls: ScriptCalls,
        *,
        process: str,
        retention: Retention,
        on_dropped: OnDropped,
        on_full: OnFull,
        now_s: Callable[[], float],
        stored_bytes: Callable[[], int],
        append_s_max: float,
        others: Callable[[], Mapping[str, bool]] = dict,
    ) -> None:
        """Prepare to append envelopes to mailboxes in Redis.

        `calls` runs the Lua scripts. The caller must close both `client` and `calls`. `on_dropped` is called for each
        envelope that is evicted for a newer one. `on_full` is called for each envelope that a limit in `retention`
        rejects. See `RedisMailboxes` for the other arguments.
        """
        self._client: Any = client  # the plain and cluster clients have needlessly different types
        self._calls = calls
        self._layout = layout
        self._process = process
        self._retention = retention
        self._on_dropped = on_dropped
        self._on_full = on_full
        self._now_s = now_s
        self._stored_bytes = stored_bytes
        self._append_s_max = append_s_max
        self._others = others
        self._batch_number = 0
        self._dropped = asyncio.Event()
        self._dropped_in: set[int | None] = set()
        """The Redis lists that still hold envelopes evicted from full mailboxes, whose senders must be notified.

        A cluster has one such list per twin, identified here by the twin id; `None` stands for the only list of a
        single server.
        """

    async def append(self, batch: Sequence[Append]) -> list[Receipt | Exception]:
        """Append a batch of envelopes to their mailboxes.

        Return, for each envelope, either an exception, or the id of its new entry and the number of entries now in that
        mailbox.
        """
        self._batch_number += 1
        return await self._layout.by_group(batch, self._append_group)

    async def _append_group(self, batch: Sequence[Append]) -> list[Receipt | Exception]:
        keys, arguments = self._pack(batch)
        large = any(len(item.data) >= LARGE_BYTES for item in batch)
        give_up_at = asyncio.get_running_loop().time() + self._append_s_max
        call = partial(self._calls.run, APPEND, keys, arguments, large=large)
        try:
            answer = await persist(call, give_up_at, _LOG, RETRY_S)
        except STORE_ERRORS as error:
            return [failed(error) for _ in batch]
        _, dropped, *results = answer.split(b" ")
        if dropped != b"0":
            self._dropped_in.add(self._layout.group(batch[0].owner))
            self._dropped.set()
        return [self._read_result(item.owner, text) for item, text in zip(batch, results, strict=True)]

    def _pack(self, batch: Sequence[Append]) -> tuple[list[str], list[Any]]:
        """Return the KEYS and ARGV of `append.lua` for a batch."""
        first = batch[0].owner
        group = self._layout.group(first)
        limits = self._retention
        keys = [appended_key(self._process, group), dropped_key(self._process, group), self._layout.sums(first.twin)]
        arguments: list[Any] = [
            self._batch_number,
            _MARKER_S,
            limits.count,
            limits.bytes,
            limits.twin_count,
            limits.twin_bytes,
            limits.twin_mailboxes,
            limits.stored_bytes - self._stored_bytes() if self._layout.cluster else limits.total_bytes,
            int(limits.when_full == "drop-oldest"),
            DROPPED_BYTES_MAX,
            int(self._now_s()),
            self._process,
            limits.share_of(limits.count, of_mailbox=True),
            limits.share_of(limits.bytes, of_mailbox=True),
            limits.share_of(limits.stored_bytes),
            limits.share_of(100, of_mailbox=True),
            "".join(f" {name}{'+' if linked else '.'}" for name, linked in self._others().items()),
        ]
        boxes: dict[tuple[int, str | None], int] = {}
        runs: list[Any] = []
        alike: tuple[object, ...] = ()
        for item in batch:
            owner = item.owner
            box = boxes.get((owner.twin, owner.session))
            if box is None:
                boxes[owner.twin, owner.session] = box = len(boxes) + 1
                keys += (
                    self._layout.mailbox(owner),
                    stored_key(owner.twin),
                    presence_key(owner.twin),
                    shares_key(owner),
                )
                arguments += (mailbox_field(owner), presence_field(owner.session), str(owner))
            before, alike = alike, (box, item.look_at_s, item.keep_s, item.connected, item.payers)
            if alike != before:  # a run begins
                runs += (box, item.look_at_s, item.keep_s, int(item.connected), item.payers, 0)
                length_at = len(runs) - 1
            runs[length_at] += 1
            runs.append(item.data)
        return keys, arguments + runs

    def _read_result(self, owner: Address, text: bytes) -> Receipt | Exception:
        if text.startswith(b"?"):
            limit = cast(Limit, text[1:].decode())  # the script returns no other values
            self._on_full(owner, limit)
            return MailboxFull(limit, self._retention.value(limit))
        if text.startswith(b"!"):
            return refused(text)
        milliseconds, counter, depth, *at = text.split(b"-", 6)
        entry = int(milliseconds), int(counter)
        if len(at) == 4:
            return Receipt(entry, int(depth), None, Place(at[3].decode(), int(at[0]), int(at[1])), at[2] == b"1")
        return Receipt(entry, int(depth), (int(at[0]), int(at[1])) if at else None)

    async def tell_dropped(self) -> None:
        """Call `on_dropped` for each envelope that this process evicts from a full mailbox. Runs until cancelled.

        Evicted envelopes wait in a Redis list. Reading and removing them are separate, idempotent steps. The cluster
        client retries commands after a lost connection, and a retried LPOP would lose entries.
        """
        running: set[int | None] = set()

        async def tell(group: int | None) -> None:
            await self._tell_dropped_in(dropped_key(self._process, group))
            running.discard(group)
            self._dropped.set()  # more may have been evicted meanwhile

        async with TaskGroup() as tasks:
            while True:
                await self._dropped.wait()
                self._dropped.clear()
                for group in self._dropped_in - running:
                    self._dropped_in.discard(group)
                    running.add(group)
                    tasks.create_task(tell(group))

    async def _tell_dropped_in(self, key: str) -> None:
        read = partial(self._client.lrange, key, 0, _DROPPED_READ - 1)
        try:
            while found := await persist(read, None, _LOG, RETRY_S):
                removals = [partial(self._client.lrem, key, 1, data) for data in found]
                await asyncio.gather(*(persist(remove, None, _LOG, RETRY_S) for remove in removals))
                for data in found:
                    self._on_dropped(data)
        except STORE_ERRORS as error:
            event(_LOG, logging.ERROR, "cannot notify senders of dropped messages", reason=str(error))

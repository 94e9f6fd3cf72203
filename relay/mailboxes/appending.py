"""Appends envelopes to mailboxes in Redis, each exactly once, whatever happens to the connection.

A batch travels as one call of a script (on a cluster: one per twin). When the connection breaks before the answer came,
nobody knows whether the batch was carried out. So the script leaves the number and the result of the last batch behind,
and a batch that is sent again only reads them.

What the script drops to make room it puts into a list of this process, so that the senders are told even when the
answer was lost. It also tells the process to which the session is connected, see `presence_script`.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple, cast

from relay.mailboxes.base import Limit, MailboxFull, OnDropped, OnFull, Receipt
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
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.connection import LARGE_BYTES
from rmb_peer.store.script import KeyedScript

RETRY_S = (0.05, 1.0)
"""First and longest pause before the next attempt; the store is close by."""

DROPPED_BYTES_MAX = 16 * 1024 * 1024
"""Dropped by one call that appends: the largest envelope. What needs more room is refused."""

_MARKER_S = 300
"""Outlives every repetition of a batch."""

_DROPPED_READ = 100
"""Dropped entries fetched at once."""

_APPEND = KeyedScript(APPEND)

_LOG = get_logger("mailboxes")


class Append(NamedTuple):
    """One envelope for a mailbox.

    Attributes:
        owner: the session it is for.
        data: the serialised envelope.
        look_at_s: Unix second from which on the mailbox is worth looking through for what has expired.
        keep_s: how long the mailbox has to live.
        connected: whether the session takes what it is sent, see `Mailboxes.append`.
        payers: who is charged for it, see there.
    """

    owner: Address
    data: bytes
    look_at_s: int
    keep_s: int
    connected: bool
    payers: str


class Appender:
    """Carries out batches of appends. Run `tell_dropped` as a task."""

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
    ) -> None:
        """Set up; the arguments are those of `RedisMailboxes`, which owns both connections."""
        self._client: Any = client  # the types of both clients' commands differ without need
        self._calls = calls
        self._layout = layout
        self._process = process
        self._retention = retention
        self._on_dropped = on_dropped
        self._on_full = on_full
        self._now_s = now_s
        self._stored_bytes = stored_bytes
        self._append_s_max = append_s_max
        self._batch_number = 0
        self._dropped = asyncio.Event()
        self._dropped_in: set[int | None] = set()
        """Groups of `Layout` for which something was dropped."""

    async def append(self, batch: Sequence[Append]) -> list[Receipt | Exception]:
        """Append a batch; one result for each envelope."""
        self._batch_number += 1
        return await self._layout.by_group(batch, self._append_group)

    async def _append_group(self, batch: Sequence[Append]) -> list[Receipt | Exception]:
        keys, arguments = self._pack(batch)
        large = any(len(item.data) >= LARGE_BYTES for item in batch)
        give_up_at = asyncio.get_running_loop().time() + self._append_s_max
        call = partial(self._calls.run, _APPEND, keys, arguments, large=large)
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
        """KEYS and ARGV of `append.lua`."""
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
            limits.stored_bytes - self._stored_bytes() if self._layout.cluster else limits.stored_bytes,
            int(limits.when_full == "drop-oldest"),
            DROPPED_BYTES_MAX,
            int(self._now_s()),
            self._process,
            limits.share_of(limits.count, of_mailbox=True),
            limits.share_of(limits.bytes, of_mailbox=True),
            limits.share_of(limits.stored_bytes),
            limits.share_of(100, of_mailbox=True),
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
            limit = cast(Limit, text[1:].decode())  # the script knows no others
            self._on_full(owner, limit)
            return MailboxFull(limit, self._retention.value(limit))
        if text.startswith(b"!"):
            return refused(text)
        milliseconds, counter, depth, *foreign = map(int, text.split(b"-"))
        return Receipt((milliseconds, counter), depth, (foreign[0], foreign[1]) if foreign else None)

    async def tell_dropped(self) -> None:
        """Fetch what was dropped for our appends, and tell about it, until cancelled.

        Reading and removing are two steps, each of which may be repeated: the client of a cluster repeats commands by
        itself when it loses a connection, and what a repeated LPOP had taken would be told to nobody.
        """
        while True:
            await self._dropped.wait()
            self._dropped.clear()
            while self._dropped_in:
                key = dropped_key(self._process, self._dropped_in.pop())
                read = partial(self._client.lrange, key, 0, _DROPPED_READ - 1)
                try:
                    while found := await persist(read, None, _LOG, RETRY_S):
                        removals = [partial(self._client.lrem, key, 1, data) for data in found]
                        await asyncio.gather(*(persist(remove, None, _LOG, RETRY_S) for remove in removals))
                        for data in found:
                            self._on_dropped(data)
                except STORE_ERRORS as error:
                    event(_LOG, logging.ERROR, "senders of dropped messages are not told", reason=str(error))

"""Repeats the cancellations of scheduled messages that a restore or rollback of Redis has undone.

Each sender is asked about the requests that are owed a report (docs/protocol/durable.md, section 9). Only those that it
names as cancelled are removed. `keys.RESTORED` exists until all senders have responded, so a restart asks them again.
"""

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence

from rmb_peer.durable.keys import OWED_DEADLINES
from rmb_peer.durable.sending.transfer import Timing
from rmb_peer.durable.wire import BATCH_MESSAGES_MAX
from rmb_peer.gateway.cancellation.cancel_command import MARK_S_MAX
from rmb_peer.protocol.cancellation import RemoteOutcome
from rmb_peer.protocol.errors import RmbError
from rmb_peer.protocol.pb.durable_pb2 import Batch
from rmb_peer.queues import keys
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.lists.cancel_search import CancelSearch, mark_of, twin_of
from rmb_peer.queues.records.journal import Journal
from rmb_peer.runtime.concurrency.tasks import TaskGroup
from rmb_peer.runtime.logs import event, get_logger

SCAN_COUNT = 1000

PAUSE_SHARE = 0.1
"""The pause between two questions grows by this share of the time since the first, so the hold sees many."""

_UIDS_SHOWN = 20
_LOG = get_logger("gateway")


class ForgottenCancellations:
    """Does nothing unless Redis was restored or rolled back."""

    def __init__(
        self,
        store: RetryingStore,
        search: CancelSearch,
        journal: Journal,
        timing: Timing,
        *,
        ask: Callable[[int, Sequence[str]], Awaitable[Batch]],
        end_durable: Callable[[str], Awaitable[None]],
    ) -> None:
        """`ask` returns a twin's response to an audit. For `end_durable`, see `CancelCommand`."""
        self._store = store
        self._search = search
        self._journal = journal
        self._timing = timing
        self._ask = ask
        self._end_durable = end_durable
        self._has_rolled_back = asyncio.Event()
        self._searching = asyncio.Lock()

    def note_rollback(self) -> None:
        """Have all senders asked again."""
        self._has_rolled_back.set()

    async def run(self) -> None:
        """Ask the senders after a restore, and after each rollback, until cancelled."""
        while True:
            async with TaskGroup() as tasks:
                review = tasks.create_task(self._review_all())
                await self._has_rolled_back.wait()
                review.cancel()
            self._has_rolled_back.clear()
            if await self._store.call(("EXISTS", OWED_DEADLINES)):
                await self._store.call(("SET", keys.RESTORED, 1))

    async def _review_all(self) -> None:
        if not await self._store.call(("EXISTS", keys.RESTORED)):
            return
        async with TaskGroup() as tasks:
            for twin, uids in (await self._owed_by_sender()).items():
                tasks.create_task(self._review(twin, sorted(uids)))
        await self._store.call(("DEL", keys.RESTORED))

    async def _owed_by_sender(self) -> dict[int, set[str]]:
        uids = defaultdict(set)
        cursor = None
        while cursor != b"0":
            cursor, found = await self._store.call(("ZSCAN", OWED_DEADLINES, cursor or 0, "COUNT", SCAN_COUNT))
            for name in (raw.decode(errors="replace") for raw in found[::2]):
                uids[twin_of(name)].add(name.partition(" ")[2])
        return uids

    async def _review(self, twin: int, uids: Sequence[str]) -> None:
        cancelled: list[str] = []
        unexplained: list[str] = []
        for start in range(0, len(uids), BATCH_MESSAGES_MAX):
            asked = uids[start : start + BATCH_MESSAGES_MAX]
            response = await self._response(twin, asked)
            owed = set(await self._still_owed(twin, asked))
            cancelled += owed.intersection(response.cancelled)
            unexplained += owed.intersection(response.unknown).difference(response.cancelled)
        if cancelled:
            await self._remove([mark_of(str(twin), uid) for uid in cancelled])
            text = "removed restored messages that their sender had cancelled or superseded"
            event(_LOG, logging.WARNING, text, twin=twin, messages=len(cancelled))
        if unexplained:
            text = "restored messages will run although their sender no longer awaits them"
            advice = "they may have run or been cancelled since the backup: `rmb-peer cancel UID` removes one"
            shown = unexplained[:_UIDS_SHOWN]
            event(_LOG, logging.WARNING, text, twin=twin, messages=len(unexplained), uids=shown, advice=advice)

    async def _response(self, twin: int, uids: Sequence[str]) -> Batch:
        """Ask until the twin responds. Return an empty response once all these requests have ended."""
        began_s = time.monotonic()
        has_warned = False
        while owed := await self._still_owed(twin, uids):
            try:
                return await self._ask(twin, owed)
            except (RmbError, TimeoutError) as error:
                if not has_warned:
                    has_warned = True
                    text = "cannot ask a sender what it has cancelled since the backup, trying again"
                    effect = "its restored messages run when they are due"
                    event(_LOG, logging.WARNING, text, twin=twin, reason=str(error) or "timeout", effect=effect)
            pause_s = self._timing.retry_first_s + PAUSE_SHARE * (time.monotonic() - began_s)
            await asyncio.sleep(min(pause_s, self._timing.retry_max_s))
        return Batch()

    async def _still_owed(self, twin: int, uids: Sequence[str]) -> list[str]:
        deadlines = await self._store.call(("ZMSCORE", OWED_DEADLINES, *(f"{twin} {uid}" for uid in uids)))
        return [uid for uid, deadline_s in zip(uids, deadlines, strict=True) if deadline_s is not None]

    async def _remove(self, marks: Sequence[str]) -> None:
        """Remove requests as `rmb.cancel` does. Their marks serve only this search, so they are deleted after it."""
        batches = [marks[start : start + BATCH_MESSAGES_MAX] for start in range(0, len(marks), BATCH_MESSAGES_MAX)]
        for batch in batches:
            await asyncio.gather(*(self._search.mark(mark, time.time(), (), MARK_S_MAX) for mark in batch))
        async with self._searching:  # a search removes every sender's marked requests, so several would only be slower
            await self._search.remove_everywhere(self._note_found)
        for batch in batches:
            await asyncio.gather(*map(self._end_durable, batch))
            await self._store.call(("ZREM", keys.CANCELLED, *batch))

    def _note_found(self, mark: str, outcome: RemoteOutcome) -> None:
        source, _, uid = mark.rpartition(" ")
        self._journal.note(uid, "cancelled", source=source, outcome=outcome)

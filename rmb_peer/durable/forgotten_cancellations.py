"""Repeats the cancellations of scheduled messages that a restore or rollback of Redis has undone.

Each sender is asked about the one-way messages that are owed a report (docs/protocol/durable.md, section 9). Only
those that it names as cancelled are removed. `keys.RESTORED` exists until all reviews end, so a restart repeats them.

A sender's scheduled messages wait during its review, however long it is offline. So do its repeats of a key: otherwise
an original could keep one out, and then be removed.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence

from rmb_peer.durable.sending.transfer import Timing
from rmb_peer.durable.wire import BATCH_MESSAGES_MAX
from rmb_peer.protocol.cancellation import MARK_S_MAX, RemoteOutcome
from rmb_peer.protocol.errors import RmbError
from rmb_peer.protocol.pb.durable_pb2 import Batch
from rmb_peer.queues import keys
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.database.rollbacks import Rollbacks
from rmb_peer.queues.keys import OWED_DEADLINES, OWED_ONE_WAY_PREFIX
from rmb_peer.queues.lists.cancel_search import CancelSearch
from rmb_peer.queues.received.formats import name_of, twin_of
from rmb_peer.queues.records.journal import Journal
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.concurrency.tasks import TaskGroup, is_set_within
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.problems import Problem, Severity

SCAN_COUNT = 1000

PAUSE_SHARE = 0.1
"""The pause between two questions grows by this share of the time since the first, so the hold sees many."""

FAILURES_MAX = 8
"""A review ends when this many questions in a row have failed although the sender had just sent a batch."""

FAILURE_PAUSE_S = 1.0
"""The shortest pause after such a failure, so that a busy sender's batches do not end its review at once."""

_RUN_ANYWAY = "its restored messages run when they are due"
_WAIT = "its scheduled messages wait until it responds"
_UIDS_SHOWN = 20
_SITES_SHOWN = 5
_LOG = get_logger("gateway")


class ForgottenCancellations:
    """Does nothing unless Redis was restored or rolled back."""

    def __init__(
        self,
        store: RetryingStore,
        rollbacks: Rollbacks,
        search: CancelSearch,
        journal: Journal,
        names: SiteNames,
        timing: Timing,
        *,
        ask: Callable[[int, Sequence[str]], Awaitable[Batch]],
        end_durable: Callable[[str], Awaitable[None]],
    ) -> None:
        """`ask` returns a twin's response to an audit. For `end_durable`, see `CancelCommand`."""
        self._store = store
        self._search = search
        self._journal = journal
        self._names = names
        self._timing = timing
        self._ask = ask
        self._end_durable = end_durable
        self._has_rolled_back = asyncio.Event()
        self._searching = asyncio.Lock()
        self._is_listing_senders = False
        self._has_sent: dict[int, asyncio.Event] = {}  # by sender under review; set by a batch since the last question
        self._silent: dict[int, str] = {}  # the names of the senders that have not responded
        rollbacks.listeners.append(self.note_rollback)

    def defers_repeats(self, twin: int) -> bool:
        """Note that a batch of `twin` has arrived, and return whether its repeats of a key must wait."""
        if twin in self._has_sent:
            self._has_sent[twin].set()
        return self._is_listing_senders or twin in self._has_sent

    def unasked(self) -> Collection[int] | None:
        """Return the senders whose scheduled messages must wait; `None` for all."""
        return None if self._is_listing_senders else set(self._has_sent)

    def problems(self) -> Iterator[Problem]:
        """Yield a warning while senders do not respond."""
        if silent := sorted(self._silent.values()):
            shown = ", ".join(silent[:_SITES_SHOWN])
            more = f" and {len(silent) - _SITES_SHOWN} more sites" if len(silent) > _SITES_SHOWN else ""
            cause = f"Redis has gone back, so the scheduled messages from {shown}{more} wait: they may be cancelled"
            remedy = "start the gateway there; a message that expires first becomes a dead letter at its sender"
            yield Problem("scheduled_waiting", Severity.WARNING, cause, remedy)

    def note_rollback(self) -> None:
        """Have all senders asked again."""
        self._is_listing_senders = True
        self._has_rolled_back.set()

    async def run(self) -> None:
        """Ask the senders after a restore, and after each rollback, until cancelled."""
        while True:
            async with TaskGroup() as tasks:
                review = tasks.create_task(self._review_all())
                await self._has_rolled_back.wait()
                review.cancel()
            self._has_rolled_back.clear()
            self._is_listing_senders = True
            if await self._store.call(("EXISTS", OWED_DEADLINES)):
                await self._store.call(("SET", keys.RESTORED, 1))

    async def _review_all(self) -> None:
        self._is_listing_senders = is_restored = bool(await self._store.call(("EXISTS", keys.RESTORED)))
        senders = set(map(twin_of, await self._scores(OWED_DEADLINES))) if is_restored else ()
        self._has_sent = {twin: asyncio.Event() for twin in senders}
        self._silent.clear()
        self._is_listing_senders = False
        if not is_restored:
            return
        async with TaskGroup() as tasks:
            for twin in senders:
                tasks.create_task(self._review(twin))
        await self._store.call(("DEL", keys.RESTORED))

    async def _scores(self, key: str) -> dict[str, float]:
        scores: dict[str, float] = {}
        cursor = None
        while cursor != b"0":
            cursor, found = await self._store.call(("ZSCAN", key, cursor or 0, "COUNT", SCAN_COUNT))
            names = (raw.decode(errors="replace") for raw in found[::2])
            scores.update(zip(names, map(float, found[1::2]), strict=True))
        return scores

    async def _review(self, twin: int) -> None:
        due_s = await self._scores(f"{OWED_ONE_WAY_PREFIX}{twin}")
        uids = [name.partition(" ")[2] for name in sorted(due_s, key=due_s.__getitem__)]
        unexplained: list[str] = []
        for start in range(0, len(uids), BATCH_MESSAGES_MAX):
            asked = uids[start : start + BATCH_MESSAGES_MAX]
            response = await self._response(twin, asked)
            self._silent.pop(twin, None)
            if response is None:
                text = "stopped asking a sender what it has cancelled, so that its new messages do not wait"
                event(_LOG, logging.WARNING, text, twin=twin, effect=_RUN_ANYWAY)
                break
            owed = set(await self._still_owed(twin, asked))
            unexplained += owed.intersection(response.unknown).difference(response.cancelled)
            if cancelled := owed.intersection(response.cancelled):
                await self._remove([name_of(str(twin), uid) for uid in cancelled])
                text = "removed restored messages that their sender had cancelled or superseded"
                event(_LOG, logging.WARNING, text, twin=twin, messages=len(cancelled))
        del self._has_sent[twin]
        if unexplained:
            text = "restored messages will run although their sender no longer awaits them"
            advice = "they may have run or been cancelled since the backup: `rmb-peer cancel UID` removes one"
            shown = unexplained[:_UIDS_SHOWN]
            event(_LOG, logging.WARNING, text, twin=twin, messages=len(unexplained), uids=shown, advice=advice)

    async def _response(self, twin: int, uids: Sequence[str]) -> Batch | None:
        """Ask until the twin responds. Return an empty response once these requests have ended, `None` to give up."""
        began_s = time.monotonic()
        has_sent = self._has_sent[twin]
        failures = 0
        while owed := await self._still_owed(twin, uids):
            is_online = has_sent.is_set()
            has_sent.clear()
            try:
                return await self._ask(twin, owed)
            except (RmbError, TimeoutError) as error:
                if twin not in self._silent:
                    self._silent[twin] = await self._names.name_of(twin) or str(twin)
                    text = "cannot ask a sender what it has cancelled since the backup, trying again"
                    event(_LOG, logging.WARNING, text, twin=twin, reason=str(error) or "timeout", effect=_WAIT)
            if is_online:
                failures += 1
                if failures == FAILURES_MAX:
                    return None
                await asyncio.sleep(FAILURE_PAUSE_S)
            pause_s = self._timing.retry_first_s + PAUSE_SHARE * (time.monotonic() - began_s)
            await is_set_within(has_sent, min(pause_s, self._timing.retry_max_s))
        return Batch()

    async def _still_owed(self, twin: int, uids: Sequence[str]) -> list[str]:
        deadlines = await self._store.call(("ZMSCORE", OWED_DEADLINES, *(f"{twin} {uid}" for uid in uids)))
        return [uid for uid, deadline_s in zip(uids, deadlines, strict=True) if deadline_s is not None]

    async def _remove(self, marks: Sequence[str]) -> None:
        """Remove requests as `rmb.cancel` does. Their marks serve only this search, so they are deleted after it."""
        await asyncio.gather(*(self._search.mark(mark, time.time(), (), MARK_S_MAX) for mark in marks))
        async with self._searching:  # a search removes every sender's marked requests, so several would only be slower
            await self._search.remove_everywhere(self._note_found)
        await asyncio.gather(*map(self._end_durable, marks))
        await self._store.call(("ZREM", keys.CANCELLED, *marks))

    def _note_found(self, mark: str, outcome: RemoteOutcome, _had_worker: bool) -> None:
        source, _, uid = mark.rpartition(" ")
        self._journal.note(uid, "cancelled", source=source, outcome=outcome)

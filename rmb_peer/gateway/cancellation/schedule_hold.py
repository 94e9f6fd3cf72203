"""Ends the wait of overdue scheduled messages after a start, once the cancellations at the relays have been handled.

`lease_upkeep.await_workers` begins that wait, and every janitor observes it; see `keys.SCHEDULE_HOLD`.
With `--cancel-wait`, each cancellation from before the start restarts it, because more may follow on a thin link.
After a restore, it also lasts until the senders have been asked (`forgotten_cancellations.py`).
"""

import asyncio
import inspect
import logging
import os
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from rmb_peer.endpoint.answers import Answer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.gateway.monitoring.probe import Prober
from rmb_peer.queues import keys
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.runtime.concurrency.tasks import TaskGroup, is_set_within
from rmb_peer.runtime.logs import event, get_logger

_Work = Coroutine[Any, Any, Answer]

MANY = 10
"""From this many cancellations on, a silent link does not end the hold: flow control can pause a backlog."""

_LATE_S_MAX = 600
_NOTE_S_MAX = 3.0
_RENEW_EVERY_S = 1.0
_POLL_S = 0.05
_LOG = get_logger("gateway")


class ScheduleHold:
    """Follows the mailboxes and the `rmb.cancel` requests from the gateway's start until the hold ends."""

    def __init__(
        self, endpoint: Endpoint, store: RetryingStore, cancel: Callable[[Arrival], _Work], *, cancel_wait_s: int
    ) -> None:
        """`cancel` handles `rmb.cancel`. Register `answer` in its place. `cancel_wait_s` is the gateway's setting."""
        self._endpoint = endpoint
        self._store = store
        self._cancel = cancel
        self._cancel_wait_s = cancel_wait_s
        self._cancellations: list[_Work] = []
        self._has_ended = False
        self._started_at_s = time.time()
        self._backlog = 0
        """The number of cancellations that were sent before the start. Each of them sets `_has_backlog`."""
        self._has_backlog = asyncio.Event()

    def answer(self, arrival: Arrival) -> _Work:
        """Handle an `rmb.cancel` request, and let the hold last until it is done."""
        work = self._cancel(arrival)
        if not self._has_ended:
            self._cancellations.append(work)
        if arrival.envelope.timestamp < self._started_at_s:
            self._backlog += 1
            self._has_backlog.set()
        return work

    async def run(self) -> None:
        """End the hold, if there is one. Then warn if that was too early."""
        is_held = await self._is_held()
        if is_held:
            try:
                await self._wait_for_cancellations()
            except TimeoutError:
                await self._log_timeout()
            await self._store.call(("DEL", keys.SCHEDULE_HOLD))
        self._has_ended = True
        self._cancellations.clear()
        self._has_backlog.clear()
        if is_held and await is_set_within(self._has_backlog, _LATE_S_MAX):
            text = "cancellations from before the start arrive after scheduled messages have stopped waiting for them"
            event(_LOG, logging.WARNING, text, effect="a cancelled message may have run", remedy="raise --cancel-wait")

    async def note_planned_stop(self) -> None:
        """Let the next start hold again, which it would not do after a crash."""
        if not self._has_ended:
            with suppress(TimeoutError):
                async with asyncio.timeout(_NOTE_S_MAX):
                    await self._store.call_if_allowed(("SET", keys.SCHEDULE_HOLD, keys.HOLD_RENEWABLE, "XX", "KEEPTTL"))

    async def _is_held(self) -> bool:
        """With `--cancel-wait`, a backlog begins a hold even if nothing was about to be due at the start."""
        if await self._store.call(("EXISTS", keys.SCHEDULE_HOLD)):
            return True
        return bool(self._cancel_wait_s) and await is_set_within(self._has_backlog, keys.SCHEDULE_HOLD_S)

    async def _wait_for_cancellations(self) -> None:
        async with asyncio.timeout(keys.SCHEDULE_HOLD_S) as limit, TaskGroup() as tasks:
            renewing = tasks.create_task(self._renew(limit))
            await self._wait_for_mailboxes()
            await _until(self._is_all_handled)
            await self._wait_for_senders()
            if self._cancel_wait_s and self._backlog >= MANY:
                await asyncio.Event().wait()  # until the limit
            renewing.cancel()

    async def _renew(self, limit: asyncio.Timeout) -> None:
        clock = asyncio.get_running_loop().time
        last_s = clock() + self._cancel_wait_s
        while await self._has_backlog.wait() and clock() < last_s and not limit.expired():
            self._has_backlog.clear()
            limit.reschedule(clock() + keys.SCHEDULE_HOLD_S)
            await self._store.call(("SET", keys.SCHEDULE_HOLD, keys.HOLD_RENEWABLE, "EX", keys.SCHEDULE_HOLD_KEPT_S))
            await asyncio.sleep(_RENEW_EVERY_S)

    async def _log_timeout(self) -> None:
        if await self._store.call(("EXISTS", keys.RESTORED)):
            text = "scheduled messages no longer wait, but not every sender has said what it has cancelled"
            event(_LOG, logging.WARNING, text, effect="a message that was cancelled since the backup may run")
        else:
            event(_LOG, logging.INFO, "scheduled messages no longer wait for cancellations")

    async def _wait_for_mailboxes(self) -> None:
        """No relay marks the end of a mailbox, but a probe returns only once its content is on the link.

        The probe passes only one relay, and can overtake other senders on a slow link. So silence must follow.
        """
        pool = self._endpoint.pool
        await pool.anyone_connected.wait()
        await _until(lambda: all(link.let_in for link in pool.status()))
        prober = Prober(self._endpoint, time.monotonic, os.urandom)
        while (await prober.probed()).problem:  # noqa: ASYNC110 - the prober limits its own rate
            await asyncio.sleep(_POLL_S)
        await self._wait_for_silence()

    async def _wait_for_silence(self) -> None:
        from rmb_peer.endpoint.relay_follower import QUIET_S  # slow to import

        before = None
        while (received := [link.received for link in self._endpoint.pool.status()]) != before:
            before = received
            await asyncio.sleep(QUIET_S)

    async def _wait_for_senders(self) -> None:
        while await self._store.call(("EXISTS", keys.RESTORED)):  # noqa: ASYNC110 - Redis has no event
            await asyncio.sleep(_POLL_S)

    def _is_all_handled(self) -> bool:
        states = map(inspect.getcoroutinestate, self._cancellations)
        return not self._endpoint.is_receiving and all(state == inspect.CORO_CLOSED for state in states)


async def _until(condition: Callable[[], bool]) -> None:
    while not condition():  # noqa: ASYNC110 - none of the conditions has an event
        await asyncio.sleep(_POLL_S)

"""Request timeouts: pushes one error to the caller's `ret` list for each destination that did not respond.

Deadlines are stored in Redis with the pending-request record, so they survive a crash. A response can race with its
timeout error. A Redis script atomically pushes only the one that comes first.

A request to a guest that may no longer be reached ends in the same way, before its deadline.
"""

import logging
import time
from collections.abc import Awaitable, Callable, Sequence

import orjson

from rmb_peer.protocol.errors import NoAnswer, NotShared, RmbError
from rmb_peer.protocol.lifetime import LIFETIME_S_MAX
from rmb_peer.queues.base import (
    UNRESOLVED,
    DamagedRecord,
    DeadLetter,
    Delivery,
    DeliveryResult,
    LocalQueues,
    OverdueRequest,
    PendingRequest,
    RequestEnding,
)
from rmb_peer.queues.codec.destinations import addressed, is_extended
from rmb_peer.queues.codec.messages import local_error
from rmb_peer.queues.records.journal import Journal
from rmb_peer.registry.guests import KnownGuests, no_response
from rmb_peer.runtime.concurrency.ticks import next_tick
from rmb_peer.runtime.logs import event, get_logger

GRACE_S = 2
"""Seconds between a request's expiry and its timeout error.

The delay leaves time for a late response that is still in transit. It also lets the more specific error "expired before
sending" come first, which takes at most half a second.
"""

EVERY_S = 1.0
"""Seconds between checks for requests that have timed out; each check costs two Redis commands.

The value is an estimate.
"""

REQUESTS_MAX = 256
"""Maximum number of timed-out requests handled in one batch.

It equals the number of outgoing messages that the gateway takes from Redis at once.
"""

ERRORS_MAX = 2000
"""Maximum number of timeout errors pushed to callers in one call of a Redis Lua script.

A call of this size blocks Redis for some tens of milliseconds.
"""

AHEAD_S_MAX = LIFETIME_S_MAX + 60
"""Maximum seconds that a request's deadline can plausibly lie in the future.

A later deadline means that the clock was set back after it was written.
"""

_LOG = get_logger("gateway")


class Deadlines:
    """A background task that reports timeouts for pending requests whose deadline has passed."""

    def __init__(
        self,
        queues: LocalQueues,
        wall_clock: Callable[[], float],
        journal: Journal | None = None,
        clock: Callable[[], float] = time.monotonic,
        *,
        guests: KnownGuests | None = None,
        explain: Callable[[Sequence[tuple[PendingRequest, int]]], Awaitable[list[str]]] | None = None,
    ) -> None:
        """Create the task that reports request timeouts.

        Args:
            queues: the gateway's Redis, which holds the pending requests and their deadlines.
            wall_clock: returns Unix seconds, with which deadlines are compared.
            journal: the per-message event log, in which each timeout is noted.
            clock: returns monotonic seconds, to time requests out even if the wall clock was set back.
            guests: the sites of partner networks.
            explain: returns the field `explanation` for each pair of a request and a silent twin.
        """
        self._explain = explain
        self._guests = guests
        self._changed_guests: set[int] = set()
        if guests is not None:
            guests.listeners.append(self._changed_guests.add)
        self._clock = clock
        self._ahead_since_s: float | None = None
        self._queues = queues
        self._wall_clock = wall_clock
        self._journal = journal or Journal()

    async def run(self) -> None:
        """Report timeouts until cancelled, starting with those that became due while the gateway was down."""
        while True:
            if self._changed_guests:
                await self._end_unshared()
            if not await self.sweep():
                await next_tick(EVERY_S)

    async def sweep(self) -> int:
        """Report the timeouts of one batch of overdue requests.

        Returns:
            the size of the batch; if it is not 0, more requests may be overdue.
        """
        overdue = await self._queues.overdue(self._wall_clock(), REQUESTS_MAX) or await self._future_dated()
        errors: list[Delivery] = []
        letters: list[DeadLetter] = []
        finished: list[str] = []
        silent: dict[int, tuple[PendingRequest, int]] = {}
        for request in overdue:
            if isinstance(request.waiting, DamagedRecord):
                letters.append(self._damaged(request, request.waiting))
            if isinstance(request.waiting, DamagedRecord) or not request.silent:
                finished.append(request.uid)
            else:
                for twin in request.silent[: ERRORS_MAX - len(errors)]:
                    if is_extended(request.waiting):
                        silent[len(errors)] = request.waiting, twin
                    errors.append(self._error(request, twin))
        if silent and self._explain is not None:
            for index, text in zip(silent, await self._explain(list(silent.values())), strict=True):
                fields = orjson.loads(errors[index].value) | {"explanation": text}
                errors[index] = errors[index]._replace(value=orjson.dumps(fields))
        outcomes = await self._queues.conclude(errors, letters, ())
        for error, outcome in zip(errors, outcomes, strict=True):
            if outcome is not DeliveryResult.REPEATED and error.ending is not None:
                self._journal.note(error.ending.uid, "expired", twin=error.ending.twin, told=outcome.value)
        await self._queues.forget(finished)
        return len(overdue)

    async def _end_unshared(self) -> None:
        """End the waits for the guests that have become unreachable."""
        assert self._guests is not None
        refusals: dict[int, NotShared] = {}
        while self._changed_guests:
            if (refusal := self._guests.refusal(twin := self._changed_guests.pop())) is not None:
                refusals[twin] = refusal
        errors: list[Delivery] = []
        read = 0
        while refusals and (page := await self._queues.due_after(0, REQUESTS_MAX, skip=read)):
            read += REQUESTS_MAX
            for request in page:
                if not isinstance(request.waiting, DamagedRecord):
                    ended = refusals.keys() & request.silent
                    errors += [self._error(request, twin, no_response(refusals[twin])) for twin in ended]
        for start in range(0, len(errors), ERRORS_MAX):
            batch = errors[start : start + ERRORS_MAX]
            for error, outcome in zip(batch, await self._queues.conclude(batch, (), ()), strict=True):
                if outcome is not DeliveryResult.REPEATED and (ending := error.ending) is not None:
                    why = str(refusals[ending.twin])
                    self._journal.note(ending.uid, "unshared", twin=ending.twin, told=outcome.value, why=why)

    async def _future_dated(self) -> list[OverdueRequest]:
        """Return the timed-out requests that the normal deadline check misses because the wall clock was set back.

        Their stored deadlines lie implausibly far in the future, so their lifetime is measured on the monotonic clock
        instead. The deadlines are not rewritten, because the current time may be the wrong one.
        """
        ahead = await self._queues.due_after(self._wall_clock() + AHEAD_S_MAX, REQUESTS_MAX)
        if not ahead:
            self._ahead_since_s = None
            return []
        if self._ahead_since_s is None:
            self._ahead_since_s = self._clock()
            event(_LOG, logging.WARNING, "requests are dated in the future: the clock was ahead, or is behind now")
        waited_s = self._clock() - self._ahead_since_s - GRACE_S
        return [
            deadline
            for deadline in ahead
            if isinstance(deadline.waiting, DamagedRecord) or deadline.waiting.ttl_s <= waited_s
        ]

    def _error(self, request: OverdueRequest, twin: int, problem: RmbError | None = None) -> Delivery:
        waiting = request.waiting
        assert not isinstance(waiting, DamagedRecord)
        problem = problem or NoAnswer(twin, waiting.ttl_s)
        unresolved = f"not sent: a site name in `dst` was not resolved within {waiting.ttl_s} s; check the registry"
        value = local_error(waiting.reference, problem.code, unresolved if twin == UNRESOLVED else str(problem))
        value = addressed(value, waiting, twin)
        return Delivery(waiting.reply_to, value, (), 0, RequestEnding.of(waiting, twin, ours=True, kept_s=0))

    def _damaged(self, request: OverdueRequest, damaged: DamagedRecord) -> DeadLetter:
        reason = f"the record of request {request.uid} is damaged: the timeout cannot be reported to its caller"
        event(_LOG, logging.ERROR, "damaged record", uid=request.uid)
        return DeadLetter("record", damaged.record, reason, request.uid)

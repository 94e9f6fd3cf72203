"""The requests that wait for another attempt or for their scheduled time, for `where` and `queues`."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from typing import Protocol

from rmb_peer.inspection.queue_summary import Queue
from rmb_peer.queues import keys
from rmb_peer.queues.received.formats import State
from rmb_peer.queues.received.places import LATER
from rmb_peer.queues.received.reading import Store, Stored, due_first, walk

SAMPLE_MAX = 1000
"""Number of retries and scheduled messages that a health check reads: those that are due first."""

FAILURES_MIN = 3
"""Failed attempts from which a request counts as failing. Fewer are normal, also while a backlog drains."""


class _Store(Store, Protocol):
    def now_s(self) -> float: ...


@dataclass(frozen=True, slots=True)
class WaitingRetry:
    """A request whose attempt number `attempt` is due at `due_s`. Times are Unix seconds.

    If it `is_scheduled`, that is its first attempt, and it has no `reason`.
    If it `is_parked`, it waits for the handler of an earlier version instead, at most until `due_s`.
    """

    uid: str
    command: str
    attempt: int
    sent_s: int
    due_s: float
    reason: str
    expires_s: int
    is_scheduled: bool = False
    source: str = ""
    key: str | None = None
    is_parked: bool = False


@dataclass(frozen=True, slots=True)
class RetryQueue(Queue):
    """The waiting retries of one command, with the Unix time and the last error of the next one.

    `failing_s` is the age of the oldest request that has failed at least `FAILURES_MIN` times; 0 if none has.
    """

    next_at_s: float = 0
    reason: str = ""
    failing_s: float = field(default=0, kw_only=True)


@dataclass(frozen=True, slots=True)
class ScheduledQueue(Queue):
    """The scheduled messages of one command, with the Unix times of the next and the last one. They have no age."""

    next_at_s: float = 0
    last_at_s: float = 0


def waiting_retries(store: _Store, count_max: int | None = None) -> Iterator[WaitingRetry]:
    """Yield the requests that wait for their time: all, or at most `count_max` that are due first."""
    for one in walk(store, *LATER) if count_max is None else due_first(store, count_max):
        if retry := retry_of(store, one):
            yield retry


def retry_of(store: _Store, one: Stored) -> WaitingRetry | None:
    """Describe a member of the retry set; return `None` if it is invalid."""
    due_s = one.score
    if one.member is None or not 0 <= due_s < 2**35 or (found := one.read()) is None:
        return None
    request, state = found
    reason = request.last_error if not one.member.is_crashed else "its worker ended without finishing it"
    expires_s = request.timestamp_s + request.expiration_s
    is_parked = state is State.PARKED
    if is_parked and request.is_scheduled and request.timestamp_s > store.now_s():
        is_parked, due_s = False, request.timestamp_s
    elif is_parked:
        reason, due_s = "the handler of an earlier version with its key has not ended", expires_s
    uid = request.return_to.reference
    return WaitingRetry(
        uid,
        request.command,
        request.attempt,
        request.timestamp_s,
        due_s,
        reason or "no reason",
        expires_s,
        not one.member.is_crashed and request.is_scheduled and not is_parked,
        request.return_to.source,
        request.key,
        is_parked,
    )


def with_later(queues: Iterable[Queue], store: _Store, count_max: int | None = None) -> list[Queue]:
    """Return `queues` and `later_queues`. Scheduled messages do not count in the row of the whole retry set."""
    later = later_queues(store, count_max)
    scheduled = sum(queue.entries for queue in later if isinstance(queue, ScheduledQueue))
    found = []
    for queue in queues:
        if queue.name != keys.LATER or not scheduled:
            found.append(queue)
        elif count_max is not None and queue.entries > count_max:
            found.append(replace(queue, what="scheduled, or waiting for a retry"))
        elif queue.entries > scheduled:
            found.append(replace(queue, entries=queue.entries - scheduled))
    return [*found, *later]


def later_queues(store: _Store, count_max: int | None = None) -> list[Queue]:
    """Return a summary of each command's retries and of its scheduled messages, as `waiting_retries` finds them."""
    groups = defaultdict(set)  # a scan can repeat a member
    for retry in waiting_retries(store, count_max):
        groups[retry.is_scheduled, keys.command_list(retry.command)].add(retry)
    found = list[Queue]()
    now_s = store.now_s()
    for (is_scheduled, name), retries in sorted(groups.items()):
        first = min(retries, key=lambda retry: retry.due_s)
        if is_scheduled:
            last_s = max(retry.due_s for retry in retries)
            found.append(ScheduledQueue(name, "scheduled", len(retries), None, first.due_s, last_s))
            continue
        age_s = max(0.0, round(now_s - min(retry.sent_s for retry in retries), 1))
        failing_s = max((round(now_s - one.sent_s, 1) for one in retries if one.attempt > FAILURES_MIN), default=0)
        queue = RetryQueue(name, "retries", len(retries), age_s, first.due_s, first.reason, failing_s=failing_s)
        found.append(queue.with_lifetimes([(retry.sent_s, retry.expires_s) for retry in retries], now_s))
    return found

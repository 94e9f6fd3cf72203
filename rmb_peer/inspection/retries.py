"""The requests that wait for another attempt or for their scheduled time, for `where` and `queues`."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Protocol

from redis.exceptions import ResponseError

from rmb_peer.inspection.queue_summary import Queue
from rmb_peer.queues import keys
from rmb_peer.queues.codec.program_side import UnreadableRequest, read_request
from rmb_peer.queues.received.formats import State, read_member

_PAGE = 16
"""Requests per Redis command. Each may be a large message."""

SAMPLE_MAX = 1000
"""Number of retries and scheduled messages that a health check reads: those that are due first."""

FAILURES_MIN = 3
"""Failed attempts from which a request counts as failing. Fewer are normal, also while a backlog drains."""


class _Store(Protocol):
    def call(self, *command: Any) -> Any: ...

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
    for member, due_s in members(store) if count_max is None else _first_members(store, count_max):
        if retry := parse_retry(store, member, due_s):
            yield retry


def parse_retry(store: _Store, member: bytes, due_s: float) -> WaitingRetry | None:
    """Read a member of the retry set and its score; return `None` if it is invalid."""
    if (pause := read_member(member)) is None or not 0 <= due_s < 2**35:
        return None
    try:
        request = read_request(member[pause.entry_at :])
    except UnreadableRequest:
        return None
    reason = request.last_error if not pause.is_crashed else "its worker ended without finishing it"
    expires_s = request.timestamp_s + request.expiration_s
    is_parked = pause.state(due_s, expires_s) is State.PARKED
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
        not pause.is_crashed and request.is_scheduled and not is_parked,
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


def _first_members(store: _Store, count_max: int) -> Iterator[tuple[bytes, float]]:
    """Unlike a random sample, these include the retries even among many messages for tomorrow."""
    with suppress(ResponseError):  # the key is not a sorted set; the gateway logs that
        for at in range(0, count_max, _PAGE):
            if not (rows := store.call("ZRANGE", keys.LATER, at, min(at + _PAGE, count_max) - 1, "WITHSCORES")):
                return
            is_flat = isinstance(rows[0], bytes)  # RESP 2
            yield from zip(rows[::2], map(float, rows[1::2]), strict=True) if is_flat else rows


def members(store: _Store) -> Iterator[tuple[bytes, float]]:
    """Yield the members of the retry set with their due times, some possibly twice."""
    cursor = None
    with suppress(ResponseError):  # the key is not a sorted set; the gateway logs that
        while cursor != 0:
            cursor, rows = store.call("ZSCAN", keys.LATER, cursor or 0, "COUNT", _PAGE)
            yield from rows

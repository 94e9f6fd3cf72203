"""The requests that wait for another attempt, for `where` and `queues`."""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Any, Protocol

from redis.exceptions import ResponseError

from rmb_peer.inspection.queue_summary import Queue
from rmb_peer.queues import keys
from rmb_peer.queues.codec.program_side import UnreadableRequest, read_request
from rmb_peer.queues.leasing.leases import parse_pause

_PAGE = 16
"""Requests per Redis command. Each may be a large message."""

SAMPLE_MAX = 1000
"""Number of retries that a health check reads."""


class _Store(Protocol):
    def call(self, *command: Any) -> Any: ...

    def now_s(self) -> float: ...


@dataclass(frozen=True, slots=True)
class WaitingRetry:
    """A request whose attempt number `attempt` is due at `due_s`. Times are Unix seconds."""

    uid: str
    command: str
    attempt: int
    sent_s: int
    due_s: float
    reason: str
    expires_s: int


@dataclass(frozen=True, slots=True)
class RetryQueue(Queue):
    """The waiting retries of one command, with the Unix time and the last error of the next one."""

    next_at_s: float = 0
    reason: str = ""


def waiting_retries(store: _Store) -> Iterator[WaitingRetry]:
    """Yield the requests that wait for another attempt."""
    for member, due_s in members(store):
        if (pause := parse_pause(member)) is None or not 0 <= due_s < 2**35:
            continue
        try:
            request = read_request(member[pause.entry_at :])
        except UnreadableRequest:
            continue
        reason = request.last_error if pause.is_given_back else "its worker ended without finishing it"
        uid = request.return_to.reference
        yield WaitingRetry(
            uid,
            request.command,
            request.attempt,
            request.timestamp_s,
            due_s,
            reason or "no reason",
            request.timestamp_s + request.expiration_s,
        )


def retry_queues(store: _Store, count_max: int | None = None) -> list[RetryQueue]:
    """Return a summary for each command that has waiting retries, of which it reads at most `count_max`."""
    by_command = defaultdict(set)  # a scan can repeat a member
    for retry in islice(waiting_retries(store), count_max):
        by_command[retry.command].add(retry)
    found = []
    now_s = store.now_s()
    for command, retries in sorted(by_command.items()):
        first = min(retries, key=lambda retry: retry.due_s)
        age_s = max(0.0, round(now_s - min(retry.sent_s for retry in retries), 1))
        queue = RetryQueue(keys.command_list(command), "retries", len(retries), age_s, first.due_s, first.reason)
        found.append(queue.with_lifetimes([(retry.sent_s, retry.expires_s) for retry in retries], now_s))
    return found


def members(store: _Store) -> Iterator[tuple[bytes, float]]:
    """Yield the members of the retry set with their due times, some possibly twice."""
    cursor = None
    with suppress(ResponseError):  # the key is not a sorted set; the gateway logs that
        while cursor != 0:
            cursor, rows = store.call("ZSCAN", keys.LATER, cursor or 0, "COUNT", _PAGE)
            yield from rows

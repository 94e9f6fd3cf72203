"""The failing requests whose next attempt is due or running. `retries.py` sees them only between attempts."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from rmb_peer.inspection.queue_summary import Queue
from rmb_peer.inspection.retries import FAILURES_MIN
from rmb_peer.queues import keys
from rmb_peer.queues.codec.program_side import UnreadableRequest, read_request


@dataclass(frozen=True, slots=True)
class FailingAttempt(Queue):
    """One request that has failed at least `FAILURES_MIN` times, with its last error."""

    reason: str = ""


def failing_attempts(entries: Iterable[bytes], now_s: float) -> Iterator[FailingAttempt]:
    """Yield the failing requests among these entries of leases and of services' lists."""
    for entry in entries:
        try:
            request = read_request(entry)
        except UnreadableRequest:
            continue
        if request.attempt > FAILURES_MIN:
            name = keys.command_list(request.command)
            age_s = round(now_s - request.timestamp_s, 1)
            yield FailingAttempt(name, "retry, due or running", 1, age_s, request.last_error or "no reason")


def oldest_of_each_command(attempts: Iterable[FailingAttempt]) -> list[FailingAttempt]:
    """Return the oldest of each command's attempts."""
    youngest_first = sorted(attempts, key=lambda attempt: attempt.oldest_s or 0)
    return list({attempt.name: attempt for attempt in youngest_first}.values())

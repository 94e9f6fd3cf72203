"""Counts of the requests that `serve` or `proxy` handles, for their metrics. No I/O."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from rmb_peer.monitoring.prometheus import Sample


class RequestCounts:
    """The running requests, and the results of earlier ones.

    Attributes:
        started: number of requests since the start.
        running: number of requests in progress.
        responses: the responses of an HTTP service, by status.
        errors: this program's own errors, by code.
    """

    def __init__(self) -> None:
        self.started = 0
        self.running = 0
        self.responses: Counter[int] = Counter()
        self.errors: Counter[int] = Counter()

    @contextmanager
    def request(self) -> Iterator[None]:
        """Count a request as running for the duration of the block."""
        self.started += 1
        self.running += 1
        try:
            yield
        finally:
            self.running -= 1


def by_code(counts: Counter[int]) -> list[Sample]:
    """Return one sample for each code, with the label `code`."""
    return [({"code": str(code)}, count) for code, count in sorted(counts.items())]

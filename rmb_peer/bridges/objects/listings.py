"""Scheduling of the periodic scans (listings) of a published bucket's keys, and tracking of how recent they are."""

import asyncio
import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

LISTING_SHARE = 4
"""Minimum pause after a bucket listing, as a multiple of its duration; limits the S3 load for large buckets."""

PAGE_S_MAX = 1.0
"""Maximum seconds that one page adds to that duration, so that a stalled server does not prolong the pause."""

REQUESTED_PAUSE_S = 2.0
"""Minimum seconds between the end of a scan of a bucket's keys and a further scan that a subscriber has requested."""

STALLED_S = 15.0
"""Time after which a hanging S3 request is reported; the S3 client itself times out only after minutes."""


@contextmanager
def stall_alarm(report: Callable[[str], None]) -> Iterator[None]:
    """Call `report` with an error text if the S3 request in the `with` block is still running after `STALLED_S`
    seconds.

    The S3 client's own timeouts and retries take minutes.
    """
    alarm = asyncio.get_running_loop().call_later(STALLED_S, report, f"S3 has not responded for {STALLED_S:g} s")
    try:
        yield
    finally:
        alarm.cancel()


class Listings:
    """Schedule and state of the periodic scans (listings) that detect changed objects in a published bucket.

    All times are monotonic seconds.

    Attributes:
        began_s: when the current or last scan began.
        listed_s: when the last complete scan began.
        settled_s: when the last fully processed scan began. All its changes are announced or reported as problems.
        requested_s: the earliest start time of a scan that satisfies the waiting subscribers.
        error: why the bucket cannot be listed.
    """

    def __init__(self, poll_s: float, failed: Callable[[str], None]) -> None:
        """Set up the schedule for scanning an S3 bucket's keys every `poll_s` seconds.

        `failed` is called with the reason if a scan fails or hangs.
        """
        self._poll_s = poll_s
        self._failed = failed
        self.began_s = self.listed_s = self.settled_s = self.requested_s = -math.inf
        self.error = ""
        self._pages = self._failed_page = 0
        self._took_s = 0.0
        self._is_requested = asyncio.Event()
        self._unsettled: list[tuple[float, set[str]]] = []

    @property
    def age_s(self) -> float | None:
        """Seconds since the last complete scan of the S3 bucket's keys began; `None` if no scan has completed."""
        return None if self.listed_s == -math.inf else time.monotonic() - self.listed_s

    def begin(self) -> None:
        """Record that a new scan of the bucket's keys (a listing) starts now."""
        self.began_s = time.monotonic()
        self._pages = 0
        self._took_s = 0.0
        self._is_requested.clear()

    @contextmanager
    def page(self) -> Iterator[None]:
        """Time the S3 request for one page of a bucket's keys, as a context manager. Report an error if it hangs.

        Once this scan gets past the page at which an earlier scan failed, clear the earlier error.
        """
        start_s = time.monotonic()
        try:
            with stall_alarm(self.fail):
                yield
        finally:
            self._took_s += min(time.monotonic() - start_s, PAGE_S_MAX)
        self._pages += 1
        if self._pages > self._failed_page:
            self.error = ""

    def fail(self, why: str) -> None:
        """Record that the current scan of the S3 bucket's keys has failed or hangs.

        The reason `why` is stored in `error` and passed to the `failed` callback.
        """
        self._failed(why)
        self.error = why
        self._failed_page = self._pages

    def end(self, pending: set[str]) -> None:
        """Mark the current bucket scan as complete; `pending` are the keys that still have to be hashed or checked."""
        self.listed_s = self.began_s
        self.error = ""
        self._failed_page = 0
        self._unsettled[1:] = [(self.began_s, pending)]  # the oldest and the newest are enough

    def done(self, key: str) -> None:
        """Mark a key that a bucket scan found as handled: announced as a change, or reported as unreadable."""
        for _, pending in self._unsettled:
            pending.discard(key)

    def take_settled(self) -> float | None:
        """Return the start time of the newest fully processed scan of the S3 bucket, or `None` if there is none.

        Stop tracking that scan and all older scans. A scan is fully processed once each changed object that it found is
        in the change log for subscribers, or is reported as unreadable.
        """
        newest_s = max((began_s for began_s, pending in self._unsettled if not pending), default=None)
        if newest_s is not None:
            self._unsettled = [one for one in self._unsettled if one[0] > newest_s]
        return newest_s

    def request(self, since_s: float) -> None:
        """Ask for a scan of the bucket ahead of schedule, unless one has begun at or after the time `since_s`."""
        self.requested_s = max(self.requested_s, since_s)
        if since_s > self.began_s:
            self._is_requested.set()

    async def pause(self) -> None:
        """Wait until the next scan of the bucket's keys is due, or a subscriber requests a scan.

        Even with such requests, the pause is at least as long as the last scan took, up to `PAGE_S_MAX` per page.
        """
        usual_s = max(self._poll_s, LISTING_SHARE * self._took_s)
        with suppress(TimeoutError):
            async with asyncio.timeout(usual_s):
                await asyncio.sleep(max(REQUESTED_PAUSE_S, self._took_s))
                await self._is_requested.wait()

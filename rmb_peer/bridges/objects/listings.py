"""When a published bucket is listed, and how current its last listing is."""

import asyncio
import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

LISTING_SHARE = 4
"""A listing that takes long is followed by a pause of so many times its length."""

REQUESTED_PAUSE_S = 2.0
"""Shortest pause before a listing that a subscriber has requested."""

STALLED_S = 15.0
"""A page that takes longer is reported; the client gives up only after minutes."""


@contextmanager
def stall_alarm(report: Callable[[str], None]) -> Iterator[None]:
    """Report an S3 request that takes `STALLED_S`. The client's own timeouts and retries take minutes."""
    alarm = asyncio.get_running_loop().call_later(STALLED_S, report, f"S3 has not responded for {STALLED_S:g} s")
    try:
        yield
    finally:
        alarm.cancel()


class Listings:
    """The listings of one bucket. Times are those of `time.monotonic` at which a listing began.

    Attributes:
        began_s: the current or last listing.
        listed_s: the last complete one.
        settled_s: the last one whose findings are all announced or reported.
        requested_s: a subscriber waits for one that began at or after this time.
        error: why the bucket cannot be listed.
    """

    def __init__(self, poll_s: float, failed: Callable[[str], None]) -> None:
        """Call `failed` whenever a listing fails or stalls."""
        self._poll_s, self._failed = poll_s, failed
        self.began_s = self.listed_s = self.settled_s = self.requested_s = -math.inf
        self.error = ""
        self._pages = self._failed_page = 0
        self._took_s = 0.0
        self._is_requested = asyncio.Event()
        self._unsettled: list[tuple[float, set[str]]] = []

    @property
    def age_s(self) -> float | None:
        """Of the last complete listing."""
        return None if self.listed_s == -math.inf else time.monotonic() - self.listed_s

    def begin(self) -> None:
        """Start a listing."""
        self.began_s, self._pages, self._took_s = time.monotonic(), 0, 0.0
        self._is_requested.clear()

    @contextmanager
    def page(self) -> Iterator[None]:
        """Time the request for a page. An error is cleared once a listing gets further than the one that failed."""
        start_s = time.monotonic()
        try:
            with stall_alarm(self.fail):
                yield
        finally:
            self._took_s += time.monotonic() - start_s
        self._pages += 1
        if self._pages > self._failed_page:
            self.error = ""

    def fail(self, why: str) -> None:
        """Record why the current listing does not get on."""
        self._failed(why)
        self.error, self._failed_page = why, self._pages

    def end(self, pending: set[str]) -> None:
        """Complete the listing; these keys still have to be read."""
        self.listed_s, self.error, self._failed_page = self.began_s, "", 0
        self._unsettled[1:] = [(self.began_s, pending)]  # the oldest and the newest are enough

    def done(self, key: str) -> None:
        """Record that a key is announced or reported."""
        for _, pending in self._unsettled:
            pending.discard(key)

    def take_settled(self) -> float | None:
        """Return the newest listing that has no pending keys left, once."""
        newest_s = max((began_s for began_s, pending in self._unsettled if not pending), default=None)
        if newest_s is not None:
            self._unsettled = [one for one in self._unsettled if one[0] > newest_s]
        return newest_s

    def request(self, since_s: float) -> None:
        """Have the bucket listed soon, unless a listing has begun since then."""
        self.requested_s = max(self.requested_s, since_s)
        if since_s > self.began_s:
            self._is_requested.set()

    async def pause(self) -> None:
        """Wait until the next listing is due. Requests can make listings take at most half of the time."""
        usual_s = max(self._poll_s, LISTING_SHARE * self._took_s)
        with suppress(TimeoutError):
            async with asyncio.timeout(usual_s):
                await asyncio.sleep(max(REQUESTED_PAUSE_S, self._took_s))
                await self._is_requested.wait()

"""Failures of a bucket subscription: counted, logged once per reason, and kept until the operation succeeds."""

import logging
import time
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable
from typing import NamedTuple

from rmb_peer.bridges.core.parts import SMALL_BYTES, part_bytes
from rmb_peer.bridges.core.rejections import Rejections
from rmb_peer.bridges.core.standstills import Standstills
from rmb_peer.bridges.objects.ownership import KeyInUse
from rmb_peer.bridges.objects.protection import Unprotected
from rmb_peer.bridges.objects.subscriber_db import PendingObject
from rmb_peer.bridges.restarts import short
from rmb_peer.bridges.s3.store import StoreError
from rmb_peer.runtime.logs import event, get_logger

STUCK_MAX = 100
"""Maximum number of S3 objects whose failure to replicate is remembered for the status.

An object beyond the limit is added only if it fails again when there is room.
"""

RESTARTS_MAX = 3
"""Number of an object's downloads in a row that newer versions cut short, from which on the status reports it."""

RETRY_S_FIRST = 0.25
RETRY_S_PER_MIB = 1.0
RETRY_S_MAX = 600.0
"""The backoff for an object whose data was downloaded but not stored. It starts with the data's size, and doubles."""

STARTING = "not asked yet"

_LOG = get_logger("bridge")


class Failure(NamedTuple):
    """The latest failure to fetch or delete a replicated S3 object: its key, the reason and the monotonic time."""

    key: str
    reason: str
    time_s: float

    @property
    def summary(self) -> str:
        """The reason, followed by the key."""
        return f"{self.reason} (object {short(self.key)})"


class _Retry(NamedTuple):
    """The backoff of an object: its change number, the latest delay, and the monotonic time at which that ends."""

    number: int
    delay_s: float
    due_s: float


class Failures:
    """The current failures in replicating one remote S3 bucket.

    Attributes:
        stuck: the objects that could not be fetched or deleted, by database row id.
        standstills: the failing downloads by database row id, and the failing lanes by their sizes.
        unfetched: the downloads whose latest failure was not the target's, by database row id.
        restarts: how many downloads in a row a newer version has cut short, by database row id.
        refused: the database row ids of the changes that wait for a trash or versioning.
        feed: why the bucket's changes cannot be read from its publisher.
        sidecar: why the last failed write of a sidecar (the file with an object's hash or hash tree) failed.
    """

    def __init__(self, bucket: str, counts: Counter[str]) -> None:
        self._bucket = bucket
        self._counts = counts
        self.stuck: dict[int, Failure] = {}
        self.standstills = Standstills()
        self.unfetched: dict[int, PendingObject] = {}
        self.restarts: Counter[int] = Counter()
        self.refused: set[int] = set()
        self.feed = STARTING
        self.sidecar = ""
        self._retries: dict[int, _Retry] = {}
        self._rejections: defaultdict[range, Rejections] = defaultdict(Rejections)
        self._progress: Hashable = None
        self._moved_s = time.monotonic()

    def failed(self, why: str, *objects: PendingObject, at_target: bool = False) -> None:
        """Record that these objects could not be fetched or deleted. `at_target` means that the S3 server failed."""
        why = short(why)
        is_new = len(self.stuck) < STUCK_MAX and all(one.reason != why for one in self.stuck.values())
        for one in objects:
            if one.id in self.stuck or len(self.stuck) < STUCK_MAX:
                self.stuck[one.id] = Failure(one.key, why, time.monotonic())
            if one.size and not at_target:
                self.unfetched[one.id] = one
            else:
                self.unfetched.pop(one.id, None)
            if one.size:
                self.standstills.failed(one.id, time.monotonic())
                self.standstills.failed(_lane_of(one.size), time.monotonic())
        self._count(why, is_new=is_new)

    def postpone(self, one: PendingObject, error: Exception) -> None:
        """Delay the next download of `one`, because `error` has kept the downloaded data from being stored."""
        if isinstance(error, KeyInUse):  # the next attempt skips the object
            return
        delay_s = RETRY_S_FIRST + RETRY_S_PER_MIB * min(one.size, part_bytes(one.size)) / 2**20
        last = self._last_retry(one)
        if isinstance(error, Unprotected):  # the target works, so its lane needs no pause
            self.refused.add(one.id)
            delay_s = RETRY_S_MAX
        elif one.size:
            spares_others = isinstance(error, StoreError) and not error.concerns_all_keys
            # Counted as a repeat, it delays no other object's first attempt.
            is_repeat = last is not None or spares_others
            self._rejections[_lane_of(one.size)].add(time.monotonic(), delay_s, is_repeat=is_repeat)
        if last:
            delay_s = 2 * last.delay_s
        delay_s = min(delay_s, RETRY_S_MAX)
        self._retries[one.id] = _Retry(one.number, delay_s, time.monotonic() + delay_s)

    def retry_refused(self) -> None:
        """Make the changes due that have waited for a trash or versioning."""
        for row in self.refused:
            self._retries.pop(row, None)
        self.refused.clear()

    def stored(self, objects: Iterable[PendingObject]) -> None:
        """End the pause of the lanes whose `objects` the local bucket has accepted."""
        for lane in {_lane_of(one.size) for one in objects if one.size}:
            self._rejections.pop(lane, None)
            self.standstills.end(lane)

    def awaited(self, responded_s: float) -> tuple[list[range], list[int]]:
        """Return the lanes whose downloads deletions wait for, and the rows among them that they do not wait for.

        A paused lane tries only a few of its objects, so it is judged as a whole.
        """
        proven = self.standstills.proven(responded_s)
        lanes = [lane for lane in lane_sizes() if lane not in proven or not self._rejections[lane].is_paused]
        return lanes, [row for row in proven if isinstance(row, int)]

    def is_paused(self, size: int) -> bool:
        """Return whether the lane for objects of `size` bytes may fetch only probes."""
        return self._rejections[_lane_of(size)].is_paused

    def is_due(self, one: PendingObject) -> bool:
        """Return whether `one` may be tried now. A new change of a postponed object waits only for a paused lane."""
        now_s = time.monotonic()
        last = self._last_retry(one)
        if last and last.due_s > now_s:
            return False
        return not one.size or self._rejections[_lane_of(one.size)].allows(now_s, is_repeat=last is not None)

    def _last_retry(self, one: PendingObject) -> _Retry | None:
        last = self._retries.get(one.id)
        return last if last and last.number == one.number else None

    def superseded(self, *objects: PendingObject) -> None:
        """Record that newer versions have cut the download of these objects short."""
        self._counts["superseded"] += 1
        for one in objects:
            self.restarts[one.id] += 1
            if self.restarts[one.id] >= RESTARTS_MAX:
                self.failed("the object changes faster than it is fetched: give each version its own key", one)

    def outdated(self, one: PendingObject, why: str) -> None:
        """Log and count an object whose new version is skipped, while the local bucket has an older one."""
        self._counts["outdated"] += 1
        level = logging.WARNING if self._counts["outdated"] <= STUCK_MAX else logging.DEBUG
        event(_LOG, level, "a copy is outdated", bucket=self._bucket, key=short(one.key), reason=why)

    def feed_failed(self, why: str) -> None:
        """Record `why` the list of the bucket's changed objects could not be fetched from the publishing bridge."""
        before, self.feed = self.feed, why
        self._count(self.feed, is_new=self.feed != before)

    def sidecar_failed(self, why: str) -> None:
        """Record that a sidecar (the file with an object's hash or hash tree) could not be written."""
        before, self.sidecar = self.sidecar, short(why)
        self._count(self.sidecar, is_new=self.sidecar != before)

    def unsafe(self, one: PendingObject, why: str) -> None:
        """Log and count an object that is not replicated because its key or metadata is unsafe to pass to the S3
        server.

        Only the first object per reason (`why`) is logged as a warning, so that a publisher cannot flood the log.
        """
        name = f"left out: {why}"
        self._counts[name] += 1
        level = logging.WARNING if self._counts[name] == 1 else logging.DEBUG
        event(_LOG, level, "skipped an unsafe object", bucket=self._bucket, key=short(one.key), reason=why)

    def forget(self, rows: Iterable[int]) -> None:
        """Remove the objects with these database row ids from the failed objects."""
        for row in rows:
            self.stuck.pop(row, None)
            self.standstills.end(row)
            self.unfetched.pop(row, None)
            self.restarts.pop(row, None)
            self.refused.discard(row)
            self._retries.pop(row, None)

    def stalled_s(self, progress: Hashable) -> float:
        """Return for how many seconds replication has stalled, that is, how long the argument has stayed the same.

        `progress` is a snapshot of counters that change whenever replication advances. `None` means that there is
        nothing to replicate, and resets the timer.
        """
        if progress is None or progress != self._progress:
            self._progress = progress
            self._moved_s = time.monotonic()
        return time.monotonic() - self._moved_s

    def _count(self, why: str, *, is_new: bool) -> None:
        self._counts["failed"] += 1
        if is_new:
            event(_LOG, logging.WARNING, "cannot replicate objects", bucket=self._bucket, reason=why)


def lane_sizes() -> tuple[range, range, range]:
    """Return the sizes of the small, the medium and the large downloads."""
    return range(1, SMALL_BYTES + 1), range(SMALL_BYTES + 1, part_bytes(0) + 1), range(part_bytes(0) + 1, 2**62)


def _lane_of(size: int) -> range:
    """Return the lane for `size` bytes. A bucket that rejects large objects may accept small ones."""
    return lane_sizes()[(size > SMALL_BYTES) + (size > part_bytes(0))]

"""Decides how long jobs wait at a queue's limit per subject. No I/O.

Such a wait also stops the later jobs of other subjects, so it lasts only while the consumer makes progress. That is
judged by the stream's counts, because a subscriber needs no permission to look at consumers.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from rmb_peer.runtime.lru import Lru

TAKEN_S = 300.0
"""Seconds without progress that end a wait, if the consumer has been seen to take the subject's jobs."""

TRIAL_S = 30.0
"""The same for any other subject. It is the time that NATS gives a job by default."""

TRIAL_PAUSE_S = 3600.0
"""Seconds without trials after a wait has failed. Otherwise each subject of a stopped worker would cost a wait."""

SUBJECTS_MAX = 10_000


@dataclass(slots=True)
class _Wait:
    """A wait for room on one subject.

    Attributes:
        last_sequence: the queue's newest job when the wait began.
        ahead: at most this many of the jobs up to that one are left. Each decrease is progress.
        moved_s: the time of the latest progress.
    """

    last_sequence: int
    ahead: int
    moved_s: float


@dataclass(slots=True)
class _Subject:
    """What is known about one subject.

    Attributes:
        count: how many jobs it had at the last look or write.
        taken_s: when it was last found to have fewer.
        has_failed: whether a wait for it has ever failed. It then gets no further trial.
    """

    count: int = 0
    taken_s: float = -math.inf
    has_failed: bool = False
    wait: _Wait | None = None


class SubjectWaits:
    """The progress of one queue's only consumer, by subject."""

    def __init__(self) -> None:
        self._subjects: Lru[str, _Subject] = Lru(SUBJECTS_MAX)
        self._failed_s = -math.inf

    def counted(self, name: str, count: int, now_s: float) -> None:
        """Note how many jobs a subject has."""
        subject = self._subject(name)
        if count < subject.count:
            subject.taken_s = now_s
            subject.wait = None
        subject.count = count

    def may_wait(self, name: str, info: Mapping[str, Any], added: int, now_s: float) -> bool:
        """Return whether a job waits at its full subject. The queue got `added` jobs after its `STREAM.INFO`."""
        subject = self._subject(name)
        is_taken = subject.taken_s > self._failed_s
        may_try = not subject.has_failed and now_s - self._failed_s >= TRIAL_PAUSE_S
        if not (is_taken or may_try or subject.wait):
            return False
        state = info["state"]
        held = state["messages"] + added
        wait = subject.wait = subject.wait or _Wait(state["last_seq"] + added, held, now_s)
        ahead = min(held, max(0, wait.last_sequence - state["first_seq"] + 1))
        if ahead < wait.ahead:
            wait.ahead = ahead
            wait.moved_s = now_s
        expiry_s = info["config"].get("max_age", 0) / 1e9 or math.inf  # expiring jobs would pass for progress
        if now_s - wait.moved_s < min(TAKEN_S if is_taken else TRIAL_S, expiry_s / 2):
            return True
        self._failed_s = now_s
        subject.has_failed = True
        subject.wait = None
        return False

    def _subject(self, name: str) -> _Subject:
        subject = self._subjects.get(name) or _Subject()
        self._subjects.put(name, subject)
        return subject

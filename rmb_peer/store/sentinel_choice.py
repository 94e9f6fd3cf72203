"""Selection of the current primary from the reports of several Sentinels. No I/O.

Each failover raises the configuration epoch, so the report with the highest epoch is the newest. A Sentinel that was
cut off still names the old primary, with a lower epoch. Among equal epochs, the majority decides.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from rmb_peer.store.promotion import Replicas

Place = tuple[str, int]
"""The host and port of a server."""

GRACE_S = 0.25
"""Seconds that a new connection waits for the remaining Sentinels once a majority has reported."""

MINORITY_S = 1.0
"""Seconds that a new connection waits for a majority before it relies on fewer Sentinels, or on the last report."""

FRESH_S = 0.1
"""Age up to which a report serves a new connection, so that many connections share one request."""

FORGET_S = 10.0
"""Seconds after which a majority overrides a higher epoch that no Sentinel reports any more.

Sentinels that are set up again start again at epoch 0.
"""

CURRENT_S = 0.05
"""Age up to which a report rules out a failover. A Sentinel needs over 0.1 s from its start to the promotion."""

NEWS_S = 1.25
"""Seconds, after a replica was left behind, until the other Sentinels would know that one of them has promoted it."""


@dataclass(frozen=True, slots=True)
class Report:
    """The outcome of one request to one Sentinel.

    Attributes:
        at_s: the monotonic time at which the request was sent, or at which it failed.
        place: the primary; `None` if the request failed.
        problem: why it failed.
        is_promoting: whether this Sentinel has begun a failover, and does not name the new primary yet.
        sentinels: how many Sentinels it knows, including itself.
        replicas: the replicas that it knows.
        is_down: whether it cannot reach the primary, or cannot log in there.
    """

    at_s: float
    place: Place | None = None
    epoch: int = 0
    problem: str = ""
    is_promoting: bool = False
    sentinels: int = 1
    replicas: Replicas = field(default_factory=Replicas)
    is_down: bool = False


class Choice:
    """The latest report of each Sentinel, and the primary that follows from them.

    Attributes:
        reports: by Sentinel; `None` before its first report.
        place: the current primary; `None` until a Sentinel has named one.
    """

    def __init__(self, sentinels: int) -> None:
        self.reports: list[Report | None] = [None] * sentinels
        self.place: Place | None = None
        self._named: dict[int, Report] = {}  # a Sentinel that fails keeps its vote
        self._epoch = -1
        self._confirmed_s = 0.0

    def note(self, index: int, report: Report) -> None:
        """Record the report of one Sentinel."""
        self.reports[index] = report
        if report.place is None:
            return
        self._named[index] = report
        if report.place == self.place:
            self._epoch = max(self._epoch, report.epoch)
            self._confirmed_s = report.at_s
        elif report.epoch > self._epoch or self._outvotes(report) or self._is_overridden(report):
            self.place = report.place
            self._epoch = report.epoch
            self._confirmed_s = report.at_s

    def is_settled(self, since_s: float, now_s: float) -> bool:
        """Return whether a connection that has waited since `since_s` can rely on `place`, which may be `None`."""
        fresh = [report for report in self.reports if report is not None and report.at_s >= since_s - FRESH_S]
        if len(fresh) == len(self.reports):
            return True
        rivals = [one for one in fresh if one.place != self.place and one.epoch == self._epoch]
        if self._is_majority([report for report in fresh if report.place is not None and report not in rivals]):
            accounted = [report is not None and (report.place is None or report in fresh) for report in self.reports]
            return all(accounted) or now_s - since_s >= GRACE_S
        return self.place is not None and now_s - since_s >= MINORITY_S

    def replicas(self) -> Replicas:
        """Return the replicas of `place`, according to the Sentinels that name it, or else that last did so."""
        current = [one for one in self.reports if one and one.place == self.place]
        return Replicas.strictest(one.replicas for one in current or self._votes(self.place))

    def sentinels(self) -> int:
        """Return how many Sentinels there are, including those that the URL omits."""
        return max([len(self.reports), *(one.sentinels for one in self._votes(self.place))])

    def doubt(self, since_s: float, missed_s: float, now_s: float) -> str | None:
        """Return why a failover away from `place` may have begun before `since_s`; `None` if none has.

        `missed_s` is when a replica that is not known to be down stopped confirming.
        """
        heard = [one for one in self.reports if one and one.place and one.at_s >= since_s - CURRENT_S]
        failed = sum(one is not None and one.place is None for one in self.reports)
        if any(one and one.is_promoting and one.place == self.place for one in self.reports):
            return "a failover is in progress"
        is_awaited = len(heard) + failed < len(self.reports) and now_s - since_s < MINORITY_S
        may_be_untold = len(heard) < self.sentinels() and not any(one.at_s >= missed_s + NEWS_S for one in heard)
        if 2 * len(heard) < len(self.reports) or is_awaited or may_be_untold:
            return f"only {len(heard)} of {self.sentinels()} Sentinels rule out a failover"
        return None

    def _votes(self, place: Place | None) -> list[Report]:
        return [one for one in self._named.values() if one.place == place]

    def _outvotes(self, report: Report) -> bool:
        """Return whether more Sentinels name its primary in the same epoch. In a tie, one that knows more wins."""

        def weight(place: Place | None) -> tuple[int, int]:
            votes = self._votes(place)
            return len(votes), max((one.sentinels for one in votes), default=0)

        return report.epoch == self._epoch and weight(report.place) > weight(self.place)

    def _is_overridden(self, report: Report) -> bool:
        since_s = self._confirmed_s + FORGET_S
        return self._is_majority(
            [one for one in self.reports if one and one.place == report.place and one.at_s > since_s]
        )

    def _is_majority(self, reports: Sequence[Report]) -> bool:
        return 2 * len(reports) > len(self.reports)

"""This process's view of each remote relay: the envelopes queued for it, its failures, and delivery counters.

Health comes from the local sender, or from Redis when another process sends to that relay.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from relay.federation.outbound.health import BreakerState, RelayHealth, read_health
from relay.federation.outbound.outbox_records import OutboxView
from relay.federation.outbound.ranker import Ranker
from relay.federation.settings import FederationSettings
from rmb_peer.protocol.causes import Cause, relay_cause
from rmb_peer.runtime.lru import Lru

NAMES_COUNTED_MAX = 99
"""Maximum number of remote relays with their own success and error metrics.

Bounded because untrusted users choose relay names. The existing network has tens of relays.
"""

OTHER = "other"
"""Metric label under which remote relays are counted together once `NAMES_COUNTED_MAX` relays have their own."""

ANSWERED_MAX = 10_000
"""Maximum number of relays remembered as having accepted an envelope."""

_UNKNOWN = RelayHealth()

BUSY_FAILURES_MAX = 3
"""Consecutive rejections by a full mailbox, five seconds apart, up to which its relay counts as merely busy."""


@dataclass(slots=True)
class Unproven:
    """Totals for the remote relays that have never accepted an envelope.

    Attributes:
        count, size_bytes: the number and total size of the envelopes queued for them.
        relays: the number of these relays.
    """

    count: int = 0
    size_bytes: int = 0
    relays: int = 0

    def add(self, count: int, size_bytes: int, relays: int) -> None:
        """Adjust the totals for relays that have never accepted an envelope: queued envelopes, bytes and relays.

        The amounts may be negative.
        """
        self.count += count
        self.size_bytes += size_bytes
        self.relays += relays


@dataclass(frozen=True, slots=True)
class RelayStatus:
    """The queued envelopes, recent failures and circuit breaker state of one remote relay, for metrics."""

    name: str
    count: int
    size_bytes: int
    oldest_at_s: float
    state: BreakerState
    paused: bool
    health: RelayHealth


class KnownRelays:
    """A table of the queued envelopes, health and delivery counters of remote relays, by name.

    Attributes:
        views: the state of each relay's outbox when Redis was last polled.
        count, size_bytes: the envelopes in all outboxes at that poll, plus those that this process has queued since.
        unproven: the same totals for relays that have never accepted an envelope, and the number of such relays.
        success: accepted envelopes per relay.
        error: failed or rejected attempts per relay (`federation_message_error`, spec rmb 6.11).
    """

    def __init__(self, ranker: Ranker, settings: FederationSettings, now_s: Callable[[], float]) -> None:
        """Create an empty table of the queued envelopes and failures of remote relays.

        `ranker`, which orders relays by their recent failures, is told of each failure; `now_s` returns Unix seconds.
        """
        self.views: Mapping[str, OutboxView] = {}
        self.count = 0
        self.size_bytes = 0
        self.unproven = Unproven()
        self.success: dict[str, int] = {}
        self.error: dict[str, int] = {}
        self._ranker = ranker
        self._settings = settings
        self._now_s = now_s
        self._own: dict[str, RelayHealth] = {}
        self._saved: dict[str, RelayHealth] = {}
        self._answered: Lru[str, bool] = Lru(ANSWERED_MAX)

    def update(self, views: Mapping[str, OutboxView]) -> None:
        """Replace the outbox states with a fresh poll from Redis, and recompute the totals."""
        self.views = views
        self.count = sum(view.count for view in views.values())
        self.size_bytes = sum(view.size_bytes for view in views.values())
        self._saved = {name: self.saved_health(view) for name, view in views.items()}
        for name, health in self._saved.items():
            if health.answered:
                self._answered.put(name, True)
        self.unproven = Unproven()
        for name, view in views.items():
            if not self.has_answered(name):
                self.unproven.add(view.count, view.size_bytes, 1)

    def saved_health(self, view: OutboxView) -> RelayHealth:
        """Return a remote relay's backoff and circuit breaker state, parsed from the snapshot of its outbox in Redis.

        A backoff that a change of the clock has made invalid is shortened or cleared.
        """
        return read_health(view.health, self._now_s(), self._settings.retry_s_max).corrected(self._now_s())

    def accepted(self, name: str, count: int) -> None:
        """Record that relay `name` accepted `count` envelopes."""
        if count:
            self._answered.put(name, True)
        _add(self.success, name, count)

    def attempt_failed(self, name: str) -> None:
        """Count in the metrics one attempt to forward an envelope to relay `name` that failed or was rejected."""
        _add(self.error, name, 1)

    def health_changed(self, name: str, health: RelayHealth) -> None:
        """Record the failure count and backoff (`health`) of remote relay `name`, as seen by this process's sends.

        A failure also lowers that relay's rank when a relay is chosen for an envelope.
        """
        if health.failures:
            self._ranker.failed(name, self._now_s())
        self._own[name] = health

    def sender_ended(self, name: str) -> None:
        """Discard the in-memory health of relay `name`, because this process has stopped sending to it.

        The health stored in Redis applies from then on, since another process may take over.
        """
        self._own.pop(name, None)

    def has_answered(self, name: str) -> bool:
        """Return whether the relay has ever accepted an envelope, as far as this process remembers."""
        return self._answered.get(name) is True

    def takes(self, name: str) -> bool:
        """Return whether relay `name` has accepted an envelope before, is not paused, and is not currently failing."""
        return self.has_answered(name) and self.works(name)

    def is_busy(self, name: str) -> bool:
        """Return whether a relay that worked a moment ago fails only because a receiver's mailbox is full."""
        health = self._health(name)
        is_recent = 0 < health.failures <= BUSY_FAILURES_MAX and not self._paused(name)
        return is_recent and self.has_answered(name) and relay_cause(health.error) is Cause.MAILBOX_FULL

    def works(self, name: str) -> bool:
        """Return whether relay `name` is usable.

        It is not usable if the operator has paused sending to it, or if the last send to it failed.
        """
        return not self._paused(name) and self._health(name).failures == 0

    def doubted_since(self, name: str) -> float | None:
        """Return the Unix time since which a failing relay may be tried again.

        That is the end of its retry backoff. Return `None` if the backoff has not ended yet, or if the relay is healthy
        or paused by the operator.
        """
        health = self._health(name)
        if health.failures == 0 or self._paused(name) or self._now_s() < health.retry_at_s:
            return None
        return health.retry_at_s

    def statuses(self) -> list[RelayStatus]:
        """Return the queue size and failure state of every remote relay that has an outbox, sorted by name."""
        now_s = self._now_s()
        return [
            RelayStatus(
                name,
                view.count,
                view.size_bytes,
                view.oldest_at_s,
                (health := self._health(name)).state(now_s, self._settings.open_after),
                view.orders.paused,
                health,
            )
            for name, view in sorted(self.views.items())
        ]

    def _health(self, name: str) -> RelayHealth:
        return self._own.get(name) or self._saved.get(name) or _UNKNOWN

    def _paused(self, name: str) -> bool:
        view = self.views.get(name)
        return view is not None and view.orders.paused


def _add(counts: dict[str, int], name: str, count: int) -> None:
    """Add `count` to the counter of relay `name`, or to the shared counter `OTHER` if too many relays have their own.

    Counters must never decrease, so none is evicted.
    """
    key = name if name in counts or len(counts) < NAMES_COUNTED_MAX else OTHER
    counts[key] = counts.get(key, 0) + count

"""What this process knows of each other relay: what waits for it, whether it works, and what it has taken.

Health comes from the sender of this process, or from the store when another process sends to that relay.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from relay.federation.outbound.health import BreakerState, RelayHealth, read_health
from relay.federation.outbound.outbox import OutboxView
from relay.federation.outbound.ranker import Ranker
from relay.federation.settings import FederationSettings
from rmb_peer.runtime.lru import Lru

NAMES_COUNTED_MAX = 99
"""Relays that are counted by name, since strangers choose the names. The existing network has tens."""

OTHER = "other"
"""What all others are counted as."""

ANSWERED_MAX = 10_000
"""Relays remembered that have ever taken anything."""

_UNKNOWN = RelayHealth()


@dataclass(slots=True)
class Unproven:
    """What waits for relays that have never taken anything."""

    count: int = 0
    size_bytes: int = 0
    relays: int = 0

    def add(self, count: int, size_bytes: int, relays: int) -> None:
        """Count more of it."""
        self.count += count
        self.size_bytes += size_bytes
        self.relays += relays


@dataclass(frozen=True, slots=True)
class RelayStatus:
    """One relay, as metrics show it."""

    name: str
    count: int
    size_bytes: int
    oldest_at_s: float
    state: BreakerState
    paused: bool
    health: RelayHealth


class KnownRelays:
    """A table by the name of the relay.

    Attributes:
        views: the outboxes, as of the last look.
        count, size_bytes: what waits for all relays together: as of the last look, and what was put since.
        unproven: the same for relays that have never taken anything, and how many these are.
        success: envelopes that each relay has taken.
        error: attempts that each relay failed, or refused (`federation_message_error`, spec rmb 6.11).
    """

    def __init__(self, ranker: Ranker, settings: FederationSettings, now_s: Callable[[], float]) -> None:
        """Start empty.

        Args:
            ranker: hears of each failure.
            settings: the operator's.
            now_s: Unix seconds.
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
        """Take over what the store says now."""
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
        """What the store says about a relay."""
        return read_health(view.health, self._now_s(), self._settings.retry_s_max).corrected(self._now_s())

    def accepted(self, name: str, count: int) -> None:
        """A relay has taken envelopes."""
        if count:
            self._answered.put(name, True)
        _add(self.success, name, count)

    def attempt_failed(self, name: str) -> None:
        """An attempt at a relay failed, or was refused."""
        _add(self.error, name, 1)

    def health_changed(self, name: str, health: RelayHealth) -> None:
        """The sender of this process has found a relay better or worse."""
        if health.failures:
            self._ranker.failed(name, self._now_s())
        self._own[name] = health

    def sender_ended(self, name: str) -> None:
        """Another process may send to the relay from now on: use the health in the store."""
        self._own.pop(name, None)

    def has_answered(self, name: str) -> bool:
        """Whether a relay has ever taken anything, as far as this process remembers."""
        return self._answered.get(name) is True

    def takes(self, name: str) -> bool:
        """Whether a relay takes what it is sent."""
        return self.has_answered(name) and self.works(name)

    def works(self, name: str) -> bool:
        """Whether nothing is known against a relay."""
        return not self._paused(name) and self._health(name).failures == 0

    def doubted_since(self, name: str) -> float | None:
        """When the pause of a relay that failed was over; `None` while it lasts, and for a relay that works."""
        health = self._health(name)
        if health.failures == 0 or self._paused(name) or self._now_s() < health.retry_at_s:
            return None
        return health.retry_at_s

    def statuses(self) -> list[RelayStatus]:
        """Every relay for which something waits, or waited, in alphabetical order."""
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
    """A name that is counted keeps its place, since a counter never goes back."""
    key = name if name in counts or len(counts) < NAMES_COUNTED_MAX else OTHER
    counts[key] = counts.get(key, 0) + count

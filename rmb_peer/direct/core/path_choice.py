"""Chooses between the direct link and the relays for the traffic with one peer, by measuring both.

QUIC in `iroh` treats each lost packet as congestion, so on a long, lossy network the relays can be many times faster.
The throughput of the path in use is measured in periods of busy time. After some periods the other path gets a trial:
first one request, then one more for each timely response, until it carries everything for a period. A late request ends
the trial and is repeated on the path in use. Each lost trial makes the next pause longer.
"""

from collections import Counter
from dataclasses import dataclass
from enum import StrEnum
from math import inf
from typing import NamedTuple

LOCAL_RTT_S = 0.002
"""Round-trip time in seconds below which the direct link is always used, without trying the relays.

Such a short link recovers from packet loss at once.
"""

NEAR_RTT_S = 0.010
"""Round-trip time in seconds below which the direct link is used until a throughput has been measured.

A slower link is also used at first if its round trip is less than half that of the relays.
"""

BULK_BYTES = 4096
"""Minimum size in bytes of a response that is used to measure the throughput of a path."""

PAUSE_FIRST = 3
PAUSE_MAX = 192
"""Initial and maximum pause before the unused path to a peer is tried.

The pause is counted in measurement periods with steady throughput.
"""

ORDERED_PAUSE = 48
"""Minimum number of measurement periods on the relays before ordered requests are used to try the direct link.

Such a trial is costly, because an ordered request cannot be repeated.
"""

DIRECT_SHARE = 0.9
"""The direct link is preferred if its throughput is at least this fraction of the relays' throughput.

A slightly slower direct link still wins, because it relieves the relays.
"""

# a period has at least all of these
_PERIOD_S = 0.5
_PERIOD_ROUND_TRIPS = 8
_PERIOD_RESPONSES = 4
# the factors apply to the slowest recent response
_TRIAL_FACTOR = 1.25
_STALL_FACTOR = 4
_STALL_S = 2.0
_GROWTH = 1.25  # a larger rise from one period to the next is not noise
_RTT_S = 30.0  # how long the lowest round trip counts
_UNPROVEN = "the direct link has not proved as fast yet"


class Route(StrEnum):
    """The path that a request takes to a peer: the direct link or the relays."""

    DIRECT = "direct link"
    RELAY = "relays"

    @property
    def other(self) -> "Route":
        """The alternative path: `RELAY` for `DIRECT`, and `DIRECT` for `RELAY`."""
        return Route.RELAY if self is Route.DIRECT else Route.DIRECT


class Attempt(NamedTuple):
    """One attempt to send a request, over either the direct link or the relays.

    If `timeout_s` is set, the attempt is abandoned after that time. The request is then repeated on the other path.
    """

    route: Route
    started_s: float
    is_ordered: bool
    timeout_s: float | None = None


@dataclass
class _Period:
    """One throughput measurement of a path: the size of consecutive large responses, and the time spent waiting."""

    route: Route
    size_bytes: int = 0
    responses: int = 0
    busy_s: float = 0.0
    slowest_s: float = 0.0


class PathChoice:
    """Decides whether requests to one peer use the direct link or the relays.

    Call `start` for each request. Then pass its result to either `finish` or `abandon`.
    """

    def __init__(self) -> None:
        self._route = Route.RELAY
        self._reason = _UNPROVEN
        self._rtt_s = dict.fromkeys(Route, inf)
        self._rtt_at_s = dict.fromkeys(Route, -inf)
        self._rates: dict[Route, float] = {}
        self._in_flight: Counter[Route] = Counter()  # repeatable requests only
        self._period = _Period(self._route)
        self._periods = 0
        self._pause = PAUSE_FIRST
        self._allowance = 0.0  # how many requests the path on trial may carry at once; 0 without a trial
        self._slowest_s = self._finished_s = 0.0
        self._is_backlog = self._has_evidence = False

    @property
    def in_use(self) -> tuple[Route, str]:
        """The path that currently carries the traffic, and a text for status output that says why it was chosen."""
        return (self._route.other, "it is on trial") if self._allowance == inf else (self._route, self._reason)

    @property
    def _is_local(self) -> bool:
        return self._rtt_s[Route.DIRECT] < LOCAL_RTT_S

    def observe_rtt(self, route: Route, rtt_s: float, now_s: float) -> None:
        """Record a round-trip time measured on the path `route`.

        Until a throughput has been measured, round-trip times decide whether the direct link or the relays are used.
        """
        if route is Route.RELAY and self._finished_s:
            return  # it may have waited behind large responses
        if rtt_s <= self._rtt_s[route] or now_s - self._rtt_at_s[route] > _RTT_S:
            self._rtt_s[route] = rtt_s
            self._rtt_at_s[route] = now_s
        direct_s = self._rtt_s[Route.DIRECT]
        if self._is_local or (direct_s < NEAR_RTT_S and not self._has_evidence):
            self._allowance = 0
            self._use(Route.DIRECT, "the peer is near")
        elif 2 * direct_s < self._rtt_s[Route.RELAY] < inf and not self._has_evidence:
            self._use(Route.DIRECT, "its round trip is less than half that of the relays")
        elif not self._has_evidence:
            self._use(Route.RELAY, _UNPROVEN)

    def start(self, now_s: float, *, is_ordered: bool) -> Attempt:
        """Choose the direct link or the relays for a request, and return the choice as an `Attempt`.

        The attempt of an ordered request has no timeout, because such a request may be a long poll.
        """
        if not self._allowance and not self._is_local and self._is_trial_due(is_ordered):
            self._allowance = inf if is_ordered else 1
        if is_ordered:
            return Attempt(self.in_use[0], now_s, True)
        route = self._route
        timeout_s = None
        if self._in_flight[route.other] < self._allowance:
            route = route.other
            timeout_s = _TRIAL_FACTOR * self._slowest_s or _STALL_S
        elif route is Route.DIRECT and not self._is_local:
            timeout_s = max(_STALL_S, _STALL_FACTOR * max(self._slowest_s, self._period.slowest_s))
        self._in_flight[route] += 1
        return Attempt(route, now_s, False, timeout_s)

    def finish(self, attempt: Attempt, size_bytes: int, now_s: float) -> None:
        """Record that a request has received a response of `size_bytes`.

        Only large responses count towards the measured throughput of their path.
        """
        self.abandon(attempt)
        is_sample = is_bulk = size_bytes >= BULK_BYTES
        if attempt.is_ordered:  # the first large response may have waited for data, not for the path
            is_sample = is_bulk and self._is_backlog
            self._is_backlog = is_bulk
        if is_sample:
            if self._allowance and attempt.route is not self._route:
                self._allowance += 1
            self._measure(attempt, size_bytes, now_s)
        if is_bulk:
            self._finished_s = now_s

    def abandon(self, attempt: Attempt) -> None:
        """Forget a request that ended without a response."""
        self._in_flight[attempt.route] -= not attempt.is_ordered

    def late(self, attempt: Attempt) -> None:
        """Record that a request has timed out, which may change the path to the peer.

        A timeout on the path on trial ends the trial. A timeout on the direct link in use switches to the relays.
        """
        self._has_evidence = True
        reason = f"a response was late on the {attempt.route}"
        if attempt.route is not self._route:
            if self._allowance:
                self._keep(reason)
        elif attempt.route is Route.DIRECT:
            self._use(Route.RELAY, reason)

    def _is_trial_due(self, is_ordered: bool) -> bool:
        if is_ordered and self._in_flight.total():
            return False  # repeatable requests make a cheaper trial
        is_costly = is_ordered and self._route is Route.RELAY
        return self._periods >= max(self._pause, ORDERED_PAUSE if is_costly else 0)

    def _measure(self, attempt: Attempt, size_bytes: int, now_s: float) -> None:
        if self._period.route is not attempt.route:
            self._period = _Period(attempt.route)
        period = self._period
        period.size_bytes += size_bytes
        period.responses += 1
        period.busy_s += now_s - max(attempt.started_s, self._finished_s)
        if not attempt.is_ordered:
            period.slowest_s = max(period.slowest_s, now_s - attempt.started_s)
        least_s = max(_PERIOD_S, _PERIOD_ROUND_TRIPS * min(self._rtt_s.values()), 2 * period.slowest_s)
        if period.responses >= _PERIOD_RESPONSES and period.busy_s >= least_s:
            self._period = _Period(period.route)
            self._judge(period)

    def _judge(self, period: _Period) -> None:
        """Record the throughput of a finished measurement period, and decide whether to switch paths.

        The decision compares the recorded throughputs of the direct link and the relays.
        """
        self._has_evidence = True
        rate = period.size_bytes / period.busy_s
        before = self._rates.get(period.route, 0.0)
        self._rates[period.route] = rate
        if period.route is self._route:
            if period.route is Route.RELAY:  # one bad period must not lower the mark for the direct link much
                self._rates[period.route] = max(rate, before / _GROWTH)
            self._periods += rate <= _GROWTH * before  # a trial would disturb a transfer that is still speeding up
            self._slowest_s = period.slowest_s
        if len(self._rates) < len(Route) or self._is_local:
            return
        direct = self._rates[Route.DIRECT]
        relay = self._rates[Route.RELAY]
        best = Route.DIRECT if direct >= DIRECT_SHARE * relay else Route.RELAY
        reason = f"measured {direct / 1000:.0f} kB/s on the direct link and {relay / 1000:.0f} kB/s through relays"
        is_trial = bool(self._allowance) and period.route is not self._route
        if is_trial and best is self._route:
            self._keep(reason)
        elif is_trial or (best is Route.RELAY and self._route is Route.DIRECT):  # only the direct link needs a trial
            self._slowest_s = period.slowest_s
            self._use(best, reason)

    def _use(self, route: Route, reason: str) -> None:
        if route is not self._route:
            self._route = route
            self._keep(reason)

    def _keep(self, reason: str) -> None:
        """Stay on the path in use, and end any trial of the other path.

        The pause before the next trial grows.
        """
        if self._has_evidence:
            self._pause = min(PAUSE_MAX, 4 * self._pause)
        self._reason = reason
        self._allowance = 0
        self._periods = 0

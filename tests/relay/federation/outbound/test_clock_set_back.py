"""Failures that were noted under a clock that was ahead do not count for ever."""

from relay.federation.outbound.destination_quota import DestinationQuota
from relay.federation.outbound.health import BackoffRange, RelayHealth
from relay.federation.outbound.ranker import Ranker

AHEAD_S = 1e6


def test_a_pause_ends():
    health = RelayHealth().failed(AHEAD_S, "timeout", "", BackoffRange(1, 60), float)
    assert health.corrected(AHEAD_S) == health
    assert (health.corrected(0).retry_at_s, health.corrected(0).failures) == (0, 1)


def test_failures_and_names_are_forgotten():
    ranker, names = Ranker(3600, float), DestinationQuota(1, 3600)
    ranker.failed("a", AHEAD_S)
    names.take("sender", "a", AHEAD_S)
    assert (ranker.failures("a", 0), names.take("sender", "b", 0)) == (0, True)

"""Gateways that can reach each other end up in one overlay, and then stay quiet (spec gossip 6.15, 6.16)."""

import random
from collections.abc import Callable

import pytest

from rmb_peer.gossip.core.config import Profile
from rmb_peer.gossip.core.events import Broadcast, Command, JoinTopic, SurveyPeers
from rmb_peer.gossip.core.survey import PEERS_MAX, Survey
from tests.simulation.gossip.latency import LatencySpec
from tests.simulation.gossip.network import TOPIC, Network

pytestmark = pytest.mark.slow

RULES: dict[str, Callable[[int, int], bool]] = {
    "open": lambda one, other: True,
    "star": lambda one, other: 0 in (one, other),
    "star of pairs": lambda one, other: 0 in (one, other) or one // 2 == other // 2,
    "two offices": lambda one, other: max(one, other) < 2 or min(one, other) == max(one, other) % 2,
}


class Sites(Network):
    """Gateways under access rules, each of which knows the registry's list."""

    def __init__(self, rules: str, seed: int) -> None:
        self._receivers: list[int] = []
        super().__init__(Profile.gateways(), seed, LatencySpec(), self._note, connections=False)
        self.permits = RULES[rules]
        self._rng = random.Random(seed)

    def _note(self, site: int, *_: object) -> bool:
        self._receivers.append(site)
        return False

    def start(self, stored: dict[int, list[int]]) -> None:
        """Start the sites with these stored neighbors, in a random order, together or with pauses."""
        for site in self._rng.sample(list(stored), len(stored)):
            self.add(site)
            self.command(site, Command(TOPIC, JoinTopic(tuple(stored[site]))))
            self.command(site, Command(TOPIC, SurveyPeers(tuple(stored))))
            self.pass_s(self._rng.choice((0, 0, 0.1, 20)))

    def pass_s(self, seconds: float) -> None:
        self.run(self.now_s + seconds)

    def reaches_all(self) -> bool:
        self._receivers.clear()
        self.command(0, Command(TOPIC, Broadcast(b"news")))
        self.pass_s(30)
        return sorted([0, *self._receivers]) == sorted(self.nodes)


def groups(count: int, size: int) -> dict[int, list[int]]:
    return {site: [peer for peer in range(count) if peer // size == site // size] for site in range(count)}


def anything(count: int, seed: int) -> dict[int, list[int]]:
    rng = random.Random(seed)
    return {site: rng.sample(range(count + 2), rng.randrange(4)) for site in range(count)}


@pytest.mark.parametrize("rules", RULES)
@pytest.mark.parametrize("stored", [groups(4, 2), groups(12, 6), anything(14, 1)])
def test_any_stored_neighbors_lead_to_one_overlay(rules: str, stored: dict[int, list[int]]) -> None:
    sites = Sites(rules, len(stored))
    sites.start(stored)
    sites.pass_s(120)
    assert sites.reaches_all()


def test_halves_without_a_free_place_merge_although_they_never_met() -> None:
    sites = Sites("open", 1)
    sites.split({site: site // 6 for site in range(12)}, notified=True)
    sites.start(groups(12, 6))
    sites.pass_s(300)
    assert {len(view.active) for view in sites.views().values()} == {5}
    sites.split({}, notified=True)
    sites.pass_s(300)
    assert sites.reaches_all()


@pytest.mark.parametrize("count", [8, 16])
def test_an_idle_star_is_quiet(count: int) -> None:
    sites = Sites("star", 1)
    sites.start({site: [0] for site in range(count)})
    sites.pass_s(60)
    before = sites.controls
    sites.pass_s(100)
    assert len(sites.view(0).active) == count - 1
    assert sites.controls - before < 50 * count


@pytest.mark.parametrize("responds", [True, False])
def test_a_metered_site_pings_about_once_a_day_for_ever(responds: bool) -> None:
    survey = Survey(0, random.Random(1), lambda peer: True)
    survey.add(range(8), 0.0)
    pings = 0
    for hour in range(24 * 110):
        for peer in survey.to_ping(hour * 3600, lambda peer: False):
            pings += hour >= 24 * 10
            if responds:
                survey.responded(peer, hour * 3600, is_member=False)
    assert 80 < pings < 120


def test_the_survey_is_bounded() -> None:
    survey = Survey(0, random.Random(1), lambda peer: False)
    for peer in range(1, 2 * PEERS_MAX):
        survey.evicted_by(peer, 0.0)
    assert sum(len(survey.to_ping(60.0, lambda peer: False)) for _ in range(PEERS_MAX)) == PEERS_MAX

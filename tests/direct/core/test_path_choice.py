"""The choice between the direct link and the relays, in simulated downloads with a fixed window."""

import heapq
import random
from collections import Counter
from itertools import count

import pytest

from rmb_peer.direct.core.path_choice import PathChoice, Route

PIECE = 256 * 1024


class Download:
    """Two paths, each a queue with a rate that varies by a fifth. A request that is given up still used its path."""

    def __init__(self, rtt_s, direct, relay, *, seed=0, is_ordered=False):
        self.rtt_s, self.rates, self.is_ordered = rtt_s, {Route.DIRECT: direct, Route.RELAY: relay}, is_ordered
        self.choice, self.random, self.now_s = PathChoice(), random.Random(seed), 0.0
        self.free_s = dict.fromkeys(Route, 0.0)
        self.choice.observe_rtt(Route.RELAY, rtt_s, 0)

    def arrival_s(self, route, timeout_s=None):
        duration_s = PIECE / self.rates[route] * self.random.uniform(0.8, 1.2)
        end_s = max(self.free_s[route], self.now_s + self.rtt_s) + duration_s
        self.free_s[route] = end_s if timeout_s is None else min(end_s, self.now_s + timeout_s)
        return end_s

    def run(self, pieces):
        """Return the duration, and the pieces that each path delivered."""
        window = max(3, int(2.5 * max(self.rates.values()) * self.rtt_s / PIECE))
        events, numbers, carried, began_s = [], count(), Counter(), self.now_s
        while pieces or events:
            while pieces and len(events) < window:
                pieces -= 1
                self.choice.observe_rtt(Route.DIRECT, self.rtt_s, self.now_s)
                attempt = self.choice.start(self.now_s, is_ordered=self.is_ordered)
                end_s = self.arrival_s(attempt.route, attempt.timeout_s)
                is_late = attempt.timeout_s is not None and end_s > self.now_s + attempt.timeout_s
                at_s = self.now_s + attempt.timeout_s if is_late else end_s
                heapq.heappush(events, (at_s, next(numbers), attempt, "late" if is_late else "done"))
            self.now_s, _, attempt, outcome = heapq.heappop(events)
            if outcome == "late":
                self.choice.abandon(attempt)
                self.choice.late(attempt)
                heapq.heappush(events, (self.arrival_s(attempt.route.other), next(numbers), attempt, "repeated"))
            elif outcome == "done":
                self.choice.finish(attempt, PIECE, self.now_s)
                carried[attempt.route] += 1
        return self.now_s - began_s, carried


@pytest.mark.parametrize("is_ordered", [False, True])
@pytest.mark.parametrize("seed", range(20))
def test_a_direct_link_costs_little_time_whatever_its_speed(seed, is_ordered):
    rng = random.Random(seed)
    rtt_s, relay = rng.uniform(0.02, 0.7), 10 ** rng.uniform(5.3, 7)
    direct, pieces = relay * 10 ** rng.uniform(-1, 0.5), rng.choice([8, 40, 200, 1500])
    took_s, _ = Download(rtt_s, direct, relay, seed=seed, is_ordered=is_ordered).run(pieces)
    assert took_s <= 1.15 * pieces * PIECE / relay + 2 * rtt_s


@pytest.mark.parametrize("is_ordered", [False, True])
@pytest.mark.parametrize("seed", range(2))
def test_traffic_follows_the_faster_path_in_both_directions(seed, is_ordered):
    download = Download(0.08, 1, 1e6, seed=seed, is_ordered=is_ordered)
    for direct, faster in ((3e6, Route.DIRECT), (2e5, Route.RELAY), (3e6, Route.DIRECT)):
        download.rates[Route.DIRECT] = direct
        download.run(1500)
        _, carried = download.run(300)
        assert carried[faster] > 270


def test_a_slow_trial_does_not_hold_up_the_end():
    for pieces in range(10, 60):
        took_s, _ = Download(0.6, 1e3, 6e5).run(pieces)
        assert took_s < pieces * PIECE / 6e5 + 4


def test_no_trial_starts_while_the_transfer_speeds_up():
    download = Download(0.6, 1e7, 1e5)
    for _ in range(5):
        assert download.run(8)[1] == {Route.RELAY: 8}
        download.rates[Route.RELAY] *= 2


def test_a_queue_at_the_relays_is_not_taken_for_distance():
    choice = PathChoice()
    choice.observe_rtt(Route.DIRECT, 0.08, 0)
    choice.finish(choice.start(0, is_ordered=False), PIECE, 0.3)
    choice.observe_rtt(Route.RELAY, 0.3, 0.3)
    assert choice.in_use[0] is Route.RELAY


def test_a_local_peer_is_never_asked_through_relays():
    assert Download(0.0005, 1e8, 2e8).run(3000)[1] == {Route.DIRECT: 3000}


def test_a_near_peer_with_a_lossy_link_moves_to_the_relays():
    download = Download(0.008, 1e6, 1e7)
    assert download.run(400)[1][Route.RELAY] > 300


@pytest.mark.parametrize(("relay_rtt_s", "route"), [(0.05, Route.RELAY), (0.2, Route.DIRECT)])
def test_round_trips_decide_until_there_is_a_measurement(relay_rtt_s, route):
    choice = PathChoice()
    choice.observe_rtt(Route.DIRECT, 0.04, 0)
    choice.observe_rtt(Route.RELAY, relay_rtt_s, 0)
    for now_s in range(0, 9000, 15):  # long polls that end without data say nothing
        choice.finish(choice.start(now_s, is_ordered=True), 30, now_s + 15)
    assert choice.in_use[0] is route

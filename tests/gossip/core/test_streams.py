"""The profile of gateways under streams and bursts, where messages queue up and timers do not."""

import random
from collections import Counter
from dataclasses import replace

import pytest

from rmb_peer.gossip.core.authors import AuthorMemory
from rmb_peer.gossip.core.config import Profile
from rmb_peer.gossip.core.events import Command, Delivered, Event, JoinTopic, Missed, Received
from rmb_peer.gossip.core.messages import Fetch, Gossip, Held, Stamp
from tests.support.gossip_swarm import TOPIC, Swarm

NODES = 10


class Loaded(Swarm):
    """Each node works through one queue, takes `payload_s` for a payload, and stalls now and then."""

    def __init__(self, seed: int, profile: Profile) -> None:
        super().__init__(NODES, profile, seed=seed)
        self.payload_s = 0.002
        self._random = random.Random(seed)
        self._free_at_s: Counter[int] = Counter()
        for number in self.nodes:
            self.join(number, range(number))
        self.pass_s(5)

    def _later(self, delay_s: float, number: int, event: Event) -> None:
        if type(event) is Received:
            work_s = self.payload_s if type(event.message.body) is Gossip else 0.0005
            begins_s = max(self._free_at_s[number], self.now_s + self._random.uniform(0.001, 0.03))
            self._free_at_s[number] = begins_s + work_s + 0.3 * (self._random.random() < 0.002)
            delay_s = self._free_at_s[number] - self.now_s
        super()._later(delay_s, number, event)

    def redundancy(self, count: int, gap_s: float) -> float:
        """Everybody speaks in turn, and hears all: payloads too many for each delivery."""
        self.log.clear()
        self.take_events()
        authors = list(self.nodes)
        for number in range(count):
            self.broadcast(authors[number % len(authors)], b"x")
            self.pass_s(gap_s)
        self.pass_s(15)
        delivered = sum(type(event) is Delivered for events in self.events.values() for event in events)
        assert delivered == count * (len(authors) - 1)
        return sum(type(message.body) is Gossip for *_, message in self.log) / delivered - 1


@pytest.mark.ci_rows("1")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_a_tree_forms_under_a_stream_and_holds_under_a_burst(seed: int) -> None:
    """What is only queued up is neither fetched nor a reason for another link."""
    swarm = Loaded(seed, Profile.gateways())
    swarm.redundancy(100, 0.03)
    assert swarm.redundancy(200, 0.005) < 0.25
    swarm.payload_s = 0.02
    assert swarm.redundancy(100, 0) < 0.25


def test_what_a_neighbor_keeps_is_not_given_up() -> None:
    """For two minutes no answer comes through; a neighbor that keeps only later ones does not decide."""
    swarm = Swarm(3, Profile.gateways())
    swarm.join(0)
    swarm.join(1, [0])
    swarm.pass_s(5)
    carry = swarm._later

    def all_but_the_second(delay_s, number, event):
        if not (type(event) is Received and getattr(event.message.body, "content", b"") == b"2"):
            carry(delay_s, number, event)

    swarm._later = all_but_the_second
    for text in (b"1", b"2", b"3"):
        swarm.broadcast(0, text)
    swarm.pass_s(5)
    swarm.feed(
        2,
        Command(TOPIC, JoinTopic((0, 1), ordered=True, resume=(swarm.nodes[0].last_stamp(TOPIC)._replace(number=2),))),
    )
    swarm.pass_s(120)
    assert sum(type(message.body) is Fetch for *_, message in swarm.log) < 25
    swarm._later = carry
    swarm.pass_s(10)
    assert swarm.receivers(b"2") == [1]


def test_who_resumes_gets_all_that_is_still_kept() -> None:
    """More is gone than one Fetch asks for: that is named, and does not take the rest with it."""
    profile = Profile.gateways()
    swarm = Swarm(2, replace(profile, limits=replace(profile.limits, payloads=600)))
    swarm.join(0)
    for number in range(1, 1001):
        swarm.broadcast(0, b"%d" % number)
    had = swarm.nodes[0].last_stamp(TOPIC)._replace(number=10)
    swarm.feed(1, Command(TOPIC, JoinTopic((0,), ordered=True, resume=(had,))))
    swarm.pass_s(40)
    assert [event[2:] for event in swarm.events[1] if type(event) is Missed] == [(11, 400)]
    assert [int(event.payload) for event in swarm.events[1] if type(event) is Delivered] == list(range(401, 1001))


def test_the_next_life_of_an_author_is_wanted_from_its_start() -> None:
    """Also when the first neighbor to tell of it has been restarted, and keeps only the end."""
    profile = Profile.gateways()
    memory = AuthorMemory(1, profile.limits, 600, profile.repair.look_back)
    memory.resume((Stamp(7, 1, 30),))
    assert memory.exists(Held(7, 2, 5, 9))
    assert memory.logs[7, 2].missing(100) == [(1, 9)]

"""The driver of the core: timers and the order of events."""

import random
from collections.abc import Callable
from typing import Any

from rmb_peer.gossip.core.config import Profile
from rmb_peer.gossip.core.events import Delivered, TopicEvent
from rmb_peer.gossip.core.messages import Message, TopicId
from rmb_peer.gossip.core.node import GossipNode
from rmb_peer.gossip.swarm import Swarm
from tests.support.gossip_swarm import TOPIC

EARLY_S = 0.001
"""What uvloop does: its timers count whole milliseconds."""


class EarlyLoop:
    """Timers that come a little too early, and messages that take 10 ms; in order, without waiting."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self._due: list[tuple[float, int, Callable[[], None]]] = []
        self._made = 0

    def time(self) -> float:
        return self.now_s

    def call_later(self, after_s: float, call: Callable[..., None], *arguments: Any) -> None:
        self._made += 1
        self._due.append((self.now_s + max(0.0, after_s - EARLY_S), self._made, lambda: call(*arguments)))

    def run(self, until_s: float) -> None:
        while self._due and min(self._due)[0] <= until_s:
            first = min(self._due)
            self._due.remove(first)
            self.now_s = max(self.now_s, first[0])
            first[2]()


class Place:
    """A node that loses what it is sent while `deaf`."""

    def __init__(self, number: int, places: dict[int, "Place"], loop: EarlyLoop) -> None:
        self.number, self.places, self.loop = number, places, loop
        self.heard: list[bytes] = []
        self.deaf = False
        node = GossipNode(number, Profile.ours(), random.Random(number))
        self.swarm = Swarm(node, self, self, loop)  # type: ignore[arg-type] # the two methods that it uses
        places[number] = self

    def send(self, peer: int, message: Message) -> None:
        if not self.places[peer].deaf:
            self.loop.call_later(0.01 + EARLY_S, self.places[peer].swarm.received, self.number, message)

    def leave(self, peer: int) -> None:
        pass

    def learn(self, peer: int, data: bytes) -> None:
        pass

    def happened(self, topic: TopicId, event: TopicEvent) -> None:
        if isinstance(event, Delivered):
            self.heard.append(event.payload)


def test_timers_that_come_early() -> None:
    """A timer counts although the event loop was a millisecond early: what was lost is still fetched, in order."""
    loop, places = EarlyLoop(), dict[int, Place]()
    one, two = Place(1, places, loop), Place(2, places, loop)
    one.swarm.join(TOPIC, ())
    two.swarm.join(TOPIC, (1,))
    loop.run(5.0)
    for number in range(10):
        two.deaf = True
        one.swarm.broadcast(TOPIC, b"%d" % number)
        two.deaf = False
        loop.run(loop.now_s + 3.0)
    assert two.heard == [b"%d" % number for number in range(10)]


def test_nothing_after_the_end() -> None:
    """Others hear a goodbye; timers that are left do nothing."""
    loop, places = EarlyLoop(), dict[int, Place]()
    one, two = Place(1, places, loop), Place(2, places, loop)
    one.swarm.join(TOPIC, ())
    two.swarm.join(TOPIC, (1,))
    loop.run(1.0)
    one.swarm.close()
    loop.run(2.0)
    view = two.swarm.node.view(TOPIC)
    assert view is not None
    assert view.active == ()
    assert one.swarm.node.topics() == []


def test_an_exception_affects_only_its_own_message() -> None:
    """It is counted, and does not reach the transport, which serves other topics too."""
    loop, places = EarlyLoop(), dict[int, Place]()
    one, two = Place(1, places, loop), Place(2, places, loop)
    one.swarm.join(TOPIC, ())
    two.swarm.join(TOPIC, (1,))
    loop.run(5.0)
    two.heard = None  # type: ignore[assignment] # makes the listener raise
    one.swarm.broadcast(TOPIC, b"first")
    loop.run(6.0)
    two.heard = []
    one.swarm.broadcast(TOPIC, b"second")
    loop.run(7.0)
    assert (two.heard, two.swarm.errors) == ([b"second"], 1)

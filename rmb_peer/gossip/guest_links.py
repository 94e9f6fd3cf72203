"""Keeps a gateway's topics connected to the partners' sites (guests) that may take part, and to no others."""

import logging
import random
import time

from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.gossip.gateway_transport import GatewayCarrier
from rmb_peer.gossip.membership import JoinedTopic, JoinedTopics
from rmb_peer.gossip.partner_topics import TopicBorder
from rmb_peer.gossip.swarm import Swarm
from rmb_peer.protocol.live_sets import TwinSet
from rmb_peer.runtime.logs import event, get_logger

AGAIN_S_FIRST = 2.0
AGAIN_S_MAX = 300.0
"""Seconds between attempts to get a guest as a neighbor. The search for neighbors ends at the first own site."""

_ASKED_MAX = 4
_LOG = get_logger("topics")


class GuestLinks:
    """The maintenance of guests as neighbors.

    Attributes:
        problems: a text and advice for each joined topic that cannot include its partner.
    """

    def __init__(self, border: TopicBorder, joined: JoinedTopics, swarm: Swarm, carrier: GatewayCarrier) -> None:
        self.problems: list[tuple[str, str]] = []
        self._border = border
        self._joined = joined
        self._swarm = swarm
        self._carrier = carrier
        self._attempts: dict[JoinedTopic, tuple[set[PeerId], float, float]] = {}

    def review(self) -> None:
        """Apply the current directory and member lists. Call it every second."""
        border = self._border
        closed = self._joined.closed
        problems = []
        if not border.guests:
            return
        border.refresh()
        earlier, self._attempts = self._attempts, {}
        for topic in self._joined.topics.values():
            for peer in [peer for peer in topic.neighbors if closed.why_not_guest(topic.id, peer)]:
                self._carrier.disconnect(peer, topic.id)
            members = closed.members_of(topic.id)
            if not isinstance(members, TwinSet) or not any(one.partner for one in members.live):
                continue
            if obstacle := border.obstacle(members):
                problems.append((f"The topic {topic.name!r} does not include its partner", obstacle))
            elif not any(peer in border.guests for peer in topic.neighbors):
                guests = {twin for twin in members if twin in border.guests and closed.lists(topic.id, twin)}
                self._connect(topic, guests, *earlier.get(topic, (set(), 0.0, 0.0)))
        for problem in problems:
            if problem not in self.problems:
                event(_LOG, logging.WARNING, "a topic cannot span networks", reason=": ".join(problem))
        self.problems = problems

    def _connect(
        self, topic: JoinedTopic, guests: set[PeerId], known: set[PeerId], at_s: float, pause_s: float
    ) -> None:
        now_s = time.monotonic()
        if guests and (guests != known or now_s >= at_s):
            pause_s = min(AGAIN_S_MAX, 2 * pause_s) if guests == known else AGAIN_S_FIRST
            at_s = now_s + pause_s
            self._swarm.join(topic.id, tuple(random.sample(sorted(guests), min(len(guests), _ASKED_MAX))))
        self._attempts[topic] = guests, at_s, pause_s

"""Failure detection and round-trip time estimation for neighbors (spec gossip 18: W3, W10).

Any message proves that its sender is alive. A silent neighbor is pinged, with retries, and declared dead if it does not
respond. A pong also measures the round trip, but only for the latest ping, since an earlier one may have been lost
(Karn's rule).

The caller adds and removes the neighbors to watch, and decides what to do with dead ones.
"""

from collections.abc import Callable

from rmb_peer.gossip.core.config import LinkConfig
from rmb_peer.gossip.core.messages import PeerId


class Link:
    """Heartbeat state of one neighbor.

    Attributes:
        heard_at_s: when its last message arrived.
        rtt_s: smoothed round-trip time; None until one is measured.
        nonce: of the latest ping, until its pong arrives.
        pinged_at_s: when that ping was sent.
        unanswered: pings sent since the last message.
        reminded_at_s: when it was last sent a digest although the topic was idle.
    """

    __slots__ = ("heard_at_s", "nonce", "pinged_at_s", "reminded_at_s", "rtt_s", "unanswered")

    def __init__(self, now_s: float) -> None:
        self.heard_at_s = now_s
        self.rtt_s: float | None = None
        self.nonce: int | None = None
        self.pinged_at_s = self.reminded_at_s = now_s
        self.unanswered = 0


class FailureDetector:
    """Failure detector and round-trip time estimator for the neighbors of one topic.

    Attributes:
        links: the heartbeat state of each neighbor.
        is_metered: returns whether the link to a neighbor is paid by volume.
    """

    def __init__(self, config: LinkConfig, is_metered: Callable[[PeerId], bool]) -> None:
        self._config = config
        self._nonce = 0
        self.is_metered = is_metered
        self.links: dict[PeerId, Link] = {}
        self._mean_s = self._longest_s = config.rtt_guess_s

    def up(self, peer: PeerId, now_s: float) -> int:
        """Start monitoring whether a new neighbor is alive, and return the nonce for a first ping.

        The caller sends that ping. It measures the round trip, and checks that the peer also counts us as its neighbor.
        """
        self.links[peer] = link = Link(now_s)
        return self._ping(link, now_s)

    def down(self, peer: PeerId) -> None:
        """Stop checking whether a peer is alive, because it is no longer a neighbor."""
        if self.links.pop(peer, None) is not None:
            self._summarize()

    def heard(self, peer: PeerId, now_s: float) -> None:
        """Record that a message from a peer has arrived, which proves that it is alive."""
        link = self.links.get(peer)
        if link is not None:
            link.heard_at_s = now_s

    def answered(self, peer: PeerId, nonce: int, now_s: float) -> None:
        """Handle a pong: if it matches the latest ping, reset the missed-pong count and record the round-trip time."""
        link = self.links.get(peer)
        if link is not None and link.nonce == nonce:
            link.nonce = None
            link.unanswered = 0
            self.measured(peer, now_s - link.pinged_at_s)

    def measured(self, peer: PeerId, rtt_s: float) -> None:
        """Add a sample to a peer's smoothed round-trip time (RFC 6298, 2.3)."""
        link = self.links.get(peer)
        if link is not None:
            rtt_s = min(max(rtt_s, self._config.rtt_min_s), self._config.rtt_max_s)
            link.rtt_s = rtt_s if link.rtt_s is None else link.rtt_s + (rtt_s - link.rtt_s) / 8
            self._summarize()

    def rtt_s(self, peer: PeerId) -> float:
        """Return the round-trip time to a peer, or the mean of the other peers if it was never measured."""
        link = self.links.get(peer)
        return self._mean_s if link is None or link.rtt_s is None else link.rtt_s

    @property
    def mean_rtt_s(self) -> float:
        """The mean round-trip time of all measured neighbors."""
        return self._mean_s

    @property
    def longest_rtt_s(self) -> float:
        """The longest round-trip time of all measured neighbors."""
        return self._longest_s

    def due(self, now_s: float) -> tuple[list[tuple[PeerId, int]], list[PeerId]]:
        """Check when each neighbor was last heard from.

        Return the pings to send, as (peer, nonce), and the neighbors to declare dead because too many pings went
        unanswered.
        """
        pings: list[tuple[PeerId, int]] = []
        dead: list[PeerId] = []
        config = self._config
        for peer, link in self.links.items():
            if link.nonce is None:
                if now_s >= link.heard_at_s + (config.metered_s if self.is_metered(peer) else config.heartbeat_s):
                    pings.append((peer, self._ping(link, now_s)))
            elif now_s >= link.pinged_at_s + max(config.probe_s, 3 * (link.rtt_s or self._longest_s)):
                if link.heard_at_s >= link.pinged_at_s:
                    link.unanswered = 0  # the peer is alive; only its pong was lost
                if link.unanswered >= config.probes:
                    dead.append(peer)
                else:
                    pings.append((peer, self._ping(link, now_s)))
        return pings, dead

    def take_reminder(self, peer: PeerId, now_s: float) -> bool:
        """Return whether a neighbor may now be sent a summary of our messages (a digest) although the topic is idle.

        Only metered links, which are paid by volume, are limited. For those, a true result starts a wait of `metered_s`
        seconds.
        """
        link = self.links.get(peer)
        if link is not None and self.is_metered(peer):
            if now_s < link.reminded_at_s + self._config.metered_s:
                return False
            link.reminded_at_s = now_s
        return True

    def suspects(self) -> bool:
        """Return whether any neighbor has not yet responded to our latest ping."""
        return any(link.nonce is not None for link in self.links.values())

    def _ping(self, link: Link, now_s: float) -> int:
        self._nonce += 1
        link.nonce = self._nonce
        link.pinged_at_s = now_s
        link.unanswered += 1
        return self._nonce

    def _summarize(self) -> None:
        measured = [link.rtt_s for link in self.links.values() if link.rtt_s is not None]
        if measured:
            self._mean_s = sum(measured) / len(measured)
            self._longest_s = max(measured)

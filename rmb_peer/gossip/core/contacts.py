"""Peers to contact when a node cannot find enough neighbors in a topic (spec gossip 18: W2, W4).

There are two kinds. Bootstrap peers were supplied by the application. Lost peers disappeared without sending a
`Disconnect` message.

In a network partition, all peers on the other side are lost. When it ends, contacting one of them reconnects the two
sides. In a stable network no peer is lost, so nothing is sent.
"""

from rmb_peer.gossip.core.config import ContactConfig
from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.gossip.core.rng import Rng


class Contacts:
    """The peers through which this node can join or rejoin one topic, with the schedule for contacting them.

    Attributes:
        bootstrap: peers specified by the application, most recent last.
        lost: peers that disappeared without saying so, each with the time of that, most recent last.
    """

    def __init__(self, me: PeerId, config: ContactConfig, rng: Rng) -> None:
        self._me = me
        self._config = config
        self._rng = rng
        self.bootstrap: dict[PeerId, None] = {}
        self.lost: dict[PeerId, float] = {}
        self._retry_at_s = 0.0
        self._retry_s = config.retry_first_s
        self._recontact_at_s = 0.0

    def add_bootstrap(self, peers: tuple[PeerId, ...], now_s: float) -> None:
        """Add peers that the application supplied for joining the topic, and reset the delay between join attempts."""
        for peer in peers:
            if peer != self._me:
                self.bootstrap.pop(peer, None)
                self.bootstrap[peer] = None
        while len(self.bootstrap) > self._config.bootstrap_max:
            del self.bootstrap[next(iter(self.bootstrap))]
        self._retry_s = self._config.retry_first_s
        self._retry_at_s = now_s + self._jittered(self._retry_s)

    def was_lost(self, peer: PeerId, now_s: float) -> None:
        """Remember a peer that stopped responding, or left without a `Disconnect` message.

        It is contacted again later, in case the cause was a network partition.
        """
        since_s = self.lost.pop(peer, now_s)
        self.lost[peer] = since_s
        if len(self.lost) == 1:
            self._recontact_at_s = now_s + self._jittered(self._config.recontact_s)
        while len(self.lost) > self._config.lost_max:
            del self.lost[next(iter(self.lost))]

    def found(self, peer: PeerId) -> None:
        """Stop trying to reconnect to a peer that had disappeared. Called when a message from that peer arrives."""
        self.lost.pop(peer, None)

    def joined(self, now_s: float) -> None:
        """Reset the backoff between attempts to join the topic, because this node has gained a neighbor."""
        self._retry_s = self._config.retry_first_s
        self._retry_at_s = now_s + self._jittered(self._retry_s)

    def retry(self, now_s: float, active: dict[PeerId, None], passive: dict[PeerId, None]) -> list[PeerId]:
        """Return the peers to send a new join request to, or an empty list if no retry is due.

        Used when too few neighbors can be found. Some peers may be dead, so one is picked from each of three groups:
        the bootstrap peers, the peers that disappeared, and the backup peers (`passive`). Current neighbors (`active`)
        are never returned.
        """
        if now_s < self._retry_at_s:
            return []
        self._retry_s = min(2 * self._retry_s, self._config.retry_max_s)
        self._retry_at_s = now_s + self._jittered(self._retry_s)
        chosen: dict[PeerId, None] = {}
        for kind in (self.bootstrap, self.lost, passive):
            candidates = [peer for peer in kind if peer not in active and peer != self._me]
            if candidates:
                chosen[self._rng.choice(candidates)] = None
        return list(chosen)

    def soon(self) -> bool:
        """Return whether attempts to join the topic are still frequent: the delay between them is at most 16 times the
        initial delay.

        While that is so, the caller must check often whether an attempt is due.
        """
        return self._retry_s <= 16 * self._config.retry_first_s

    def recontact(self, now_s: float, active: dict[PeerId, None]) -> PeerId | None:
        """Return a random peer that disappeared earlier, if it is time to contact one; otherwise None.

        This reconnects the topic's members after a network partition. Current neighbors (`active`) are never returned.
        """
        if not self.lost or now_s < self._recontact_at_s:
            return None
        self._recontact_at_s = now_s + self._jittered(self._config.recontact_s)
        for peer, since_s in list(self.lost.items()):
            if now_s - since_s > self._config.lost_for_s or peer in active:
                del self.lost[peer]
        return self._rng.choice(list(self.lost)) if self.lost else None

    def _jittered(self, time_s: float) -> float:
        return time_s * (0.75 + self._rng.random() / 2)

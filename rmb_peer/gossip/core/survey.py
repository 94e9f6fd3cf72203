"""Finds members of a topic that our neighbors may not lead to (spec gossip 6.15).

Having neighbors does not show that a topic has only one overlay. So each possible member is pinged, slowly and for
ever. Its response says whether it is in the topic, and who its neighbors are.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import islice

from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.gossip.core.rng import Rng

PEERS_MAX = 256
"""Maximum number of possible members that are tracked in one topic."""

_PINGS_MAX = 8
_SETTLED_S = 2.0
_FIRST_PAUSE_S = 15.0
_PING_PAUSE_S = 120.0
_LINK_PAUSE_S_MAX = 3600.0
_METERED_PAUSE_S = 86400.0


@dataclass(slots=True)
class _Peer:
    """A possible member. `is_member` is None until it responds to the latest ping."""

    ping_at_s: float
    retry_s: float = _FIRST_PAUSE_S
    is_member: bool | None = None
    is_awaited: bool = False


class Survey:
    """The schedule of pings and link requests to the possible members of one topic.

    A *stranger* is a member that has responded to a ping, and is not known to be in our overlay.
    """

    def __init__(self, me: PeerId, rng: Rng, is_metered: Callable[[PeerId], bool]) -> None:
        self._me = me
        self._rng = rng
        self._is_metered = is_metered
        self._peers: dict[PeerId, _Peer] = {}
        self._strangers: dict[PeerId, float] = {}
        """For each stranger, the longest pause that may follow a link request to it."""
        self._return_at_s: dict[PeerId, float] = {}
        self._link_at_s = 0.0
        self._link_pause_s = _FIRST_PAUSE_S

    def add(self, peers: Iterable[PeerId], at_s: float) -> None:
        """Ping those of `peers` that are new, from `at_s` on. They replace the oldest ones if there are too many."""
        for peer in peers:
            if peer != self._me:
                self._peers.setdefault(peer, _Peer(at_s))
        for peer in list(self._peers)[:-PEERS_MAX]:
            self._drop_requests(peer)
            del self._peers[peer]

    def to_ping(self, now_s: float, is_linked: Callable[[PeerId], bool]) -> list[PeerId]:
        """Return the peers to ping now. One that does not respond may be metered, so its pauses grow as long."""
        due = (peer for peer, state in self._peers.items() if state.ping_at_s <= now_s and not is_linked(peer))
        peers = list(islice(due, _PINGS_MAX))
        for peer in peers:
            state = self._peers[peer]
            state.is_member = None
            state.is_awaited = True
            state.ping_at_s = now_s + self._jittered(state.retry_s)
            state.retry_s = min(4 * state.retry_s, _METERED_PAUSE_S * len(self._peers))
        return peers

    def awaits(self, peer: PeerId) -> bool:
        """Return whether `peer` has yet to respond to a ping."""
        return peer in self._peers and self._peers[peer].is_awaited

    def pinged_by(self, peer: PeerId, now_s: float) -> None:
        """Ping a surveying peer soon, unless it is known as a member. It may just have started."""
        self.add((peer,), now_s + _SETTLED_S)
        if (state := self._peers.get(peer)) and not state.is_member:
            state.ping_at_s = min(state.ping_at_s, now_s + _SETTLED_S)

    def responded(self, peer: PeerId, now_s: float, *, is_member: bool) -> bool:
        """Record the response of a peer that is no neighbor. Return whether that makes it a stranger."""
        if not self.awaits(peer):
            return False
        self._postpone(peer, now_s, is_member=is_member)
        if is_member:
            if not self._strangers:
                self._link_at_s = max(self._link_at_s, now_s + self._jittered(_FIRST_PAUSE_S))
            self._strangers[peer] = _METERED_PAUSE_S if self._is_metered(peer) else _LINK_PAUSE_S_MAX
        return is_member

    def reached(self, peer: PeerId, now_s: float, *, directly: bool = True) -> None:
        """Record that `peer` is in our overlay. Unless it told us `directly`, it may still be unable to talk to us."""
        if peer in self._peers:
            self._drop_requests(peer)
            self._postpone(peer, now_s, is_member=directly or self._peers[peer].is_member)

    def evicted_by(self, peer: PeerId, now_s: float) -> None:
        """Record that a neighbor has given our place to another peer. That link may have joined two parts."""
        self._peers.pop(peer, None)
        self.add((peer,), now_s + _SETTLED_S)
        self._return_at_s[peer] = now_s + _SETTLED_S + self._jittered(_FIRST_PAUSE_S)

    def to_return_to(self, now_s: float, is_linked: Callable[[PeerId], bool]) -> list[PeerId]:
        """Return the peers that evicted us and are to be asked again, because most other peers do not respond."""
        due = [peer for peer, at_s in self._return_at_s.items() if at_s <= now_s and not is_linked(peer)]
        if not due:
            return []
        for peer in due:
            del self._return_at_s[peer]
        others = [state.is_member for peer, state in self._peers.items() if peer not in due and not is_linked(peer)]
        return due if others.count(None) > others.count(True) else []

    def to_link(self, now_s: float, is_linked: Callable[[PeerId], bool]) -> list[PeerId]:
        """Return a stranger to ask for a link with high priority, if one is due."""
        if now_s < self._link_at_s or not (peers := [peer for peer in self._strangers if not is_linked(peer)]):
            return []
        peer = self._rng.choice(peers)
        self._link_pause_s = min(4 * self._link_pause_s, self._strangers.pop(peer))
        self._link_at_s = now_s + self._jittered(self._link_pause_s)
        return [peer]

    def _postpone(self, peer: PeerId, now_s: float, *, is_member: bool | None) -> None:
        """Schedule the next ping so that a site's traffic does not grow with the number of sites."""
        pause_s = _METERED_PAUSE_S if self._is_metered(peer) else _PING_PAUSE_S
        self._peers[peer] = _Peer(now_s + self._jittered(pause_s * len(self._peers)), is_member=is_member)

    def _drop_requests(self, peer: PeerId) -> None:
        self._strangers.pop(peer, None)
        self._return_at_s.pop(peer, None)

    def _jittered(self, time_s: float) -> float:
        return time_s * (0.5 + self._rng.random())

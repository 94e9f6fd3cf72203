"""Estimates how far other gateways' clocks are behind ours, so that their new messages do not pass for history."""

import math
from collections.abc import Callable
from typing import NamedTuple

from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.runtime.lru import Lru

SAMPLES = 8
PEERS_MAX = 4096

NOISE_S = 2.0
"""The largest lag that is ignored. An envelope's time has whole seconds, and the envelope takes time to travel."""

VALID_S = 5.0
"""Seconds after which a measurement is outdated, since the peer's clock may have been set back."""

WAIT_S = 5.0
PAUSE_S = 60.0
"""Seconds for which a peer's response is awaited, and that then pass before the peer is asked again."""


class _Sample(NamedTuple):
    arrived_s: float
    sent_s: float


class ClockLags:
    """The apparent ages of each peer's latest envelopes. The smallest includes the least travel time."""

    def __init__(self, wall_clock: Callable[[], float]) -> None:
        self._wall_clock = wall_clock
        self._samples: Lru[PeerId, list[_Sample]] = Lru(PEERS_MAX)
        self._asked_s: Lru[PeerId, float] = Lru(PEERS_MAX)

    def note(self, peer: PeerId, sent_s: float) -> None:
        """Record the arrival of a bundle that `peer` dated `sent_s`. A later date shows a clock from before a step."""
        kept = [one for one in self._valid(peer) if one.sent_s <= sent_s]
        self._samples.put(peer, [*kept, _Sample(self._wall_clock(), sent_s)][-SAMPLES:])
        self._asked_s.drop(peer)

    def may_ask(self, peer: PeerId) -> bool:
        """Return whether the clock of `peer` was not measured just now, and that peer was not asked lately."""
        return not self._valid(peer) and self._since_asked_s(peer) >= WAIT_S + PAUSE_S

    def asked(self, peer: PeerId) -> None:
        """Begin to wait for an envelope of `peer`."""
        self._asked_s.put(peer, self._wall_clock())

    def give_up(self, peer: PeerId) -> None:
        """End the wait for a peer that is unreachable."""
        if self.awaits(peer):
            self._asked_s.put(peer, self._wall_clock() - WAIT_S)

    def awaits(self, peer: PeerId) -> bool:
        """Return whether the clock of `peer` may be about to be measured."""
        return self._since_asked_s(peer) < WAIT_S

    def _valid(self, peer: PeerId) -> list[_Sample]:
        now_s = self._wall_clock()
        return [one for one in self._samples.get(peer) or () if abs(now_s - one.arrived_s) < VALID_S]

    def _since_asked_s(self, peer: PeerId) -> float:
        return abs(self._wall_clock() - (self._asked_s.get(peer) or -math.inf))

    def knows(self, peer: PeerId) -> bool:
        """Return whether the clock of `peer` has been measured."""
        return self._samples.get(peer) is not None

    def lag_s(self, peer: PeerId) -> float:
        """Return the seconds to add to a time by the clock of `peer`; 0 if it is not known to be behind."""
        lag_s = min((one.arrived_s - one.sent_s for one in self._samples.get(peer) or ()), default=0.0)
        return lag_s if lag_s > NOISE_S else 0.0

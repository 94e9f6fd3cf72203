"""When to try an unreachable peer again. No I/O; the time and the random source are passed in.

Asking for a peer's addresses is cheap. Dialling is not: QUIC repeats full packets to each address. So if either side is
metered, both are done rarely, and addresses that have failed are dialled more rarely still.
"""

from collections.abc import Callable

from rmb_peer.direct.core.addresses import Address
from rmb_peer.protocol.backoff import Backoff

RETRY_S_FIRST = 1.0
RETRY_S_MAX = 30.0
"""Initial and maximum backoff after a failed attempt to reach a peer."""

METERED_RETRY_S_MAX = 600.0
"""Maximum backoff if either side is metered."""

METERED_DIAL_S_PER_ADDRESS = 1200.0
"""Longest pause before failed addresses are dialled again if either side is metered, per address of the two sides."""


class Redial:
    """The schedule of attempts to reach one peer, since its last link or restart."""

    def __init__(self, random: Callable[[], float]) -> None:
        self._pauses = Backoff(RETRY_S_FIRST, METERED_RETRY_S_MAX, random)
        self._is_peer_metered = False
        self._tried: tuple[bytes, set[str]] | None = None
        self._first_dial_s = 0.0
        self._next_dial_s = 0.0

    def pause_s(self, own: Address) -> float:
        """Return the pause after a failed attempt, and lengthen the next one."""
        if not (own.metered or self._is_peer_metered):
            self._pauses.lower_to(RETRY_S_MAX)
        return self._pauses.next_s()

    def take_turn(self, own: Address, peer: Address, now_s: float) -> bool:
        """Return whether to dial `peer` now, and record it if so."""
        self._is_peer_metered = peer.metered
        addresses = own.addresses + peer.addresses
        target = peer.key, set(addresses)
        if target != self._tried:
            self._tried = target
            self._first_dial_s = now_s
        elif (own.metered or peer.metered) and now_s < self._next_dial_s:
            return False
        self._next_dial_s = now_s + min(now_s - self._first_dial_s, METERED_DIAL_S_PER_ADDRESS * len(addresses))
        return True

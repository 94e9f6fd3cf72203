"""Remembers the senders that a quota keeps out. No I/O."""

from enum import Enum, auto
from typing import NamedTuple

from rmb_peer.runtime.lru import Lru

HELD_S = 25.0
"""Seconds for which all of a sender's messages for a list must be turned away. A backlog that moves is not reported."""

GAP_S = 90.0
"""Seconds without another attempt after which a sender is forgotten. Durable messages are offered more often."""

HELD_MAX = 100


class Filling(Enum):
    """What fills the quota of a sender."""

    REQUESTS = auto()
    RETRIES = auto()
    FAILED_COPIES = auto()


class HeldSender(NamedTuple):
    """A twin whose messages for a service's list were turned away from `since_s` until `last_s`."""

    twin: int
    is_of_partner: bool
    list_name: str
    filling: Filling
    since_s: float
    last_s: float


class HeldSenders:
    """The latest senders that were turned away, by share and list. Times are seconds of a monotonic clock."""

    def __init__(self) -> None:
        self._held: Lru[tuple[int, str], HeldSender] = Lru(HELD_MAX)

    def turned_away(self, share: int, twin: int, name: str, filling: Filling, now_s: float) -> None:
        """Note that a message was rejected or deferred."""
        last = self._held.get((share, name))
        since_s = last.since_s if last and now_s - last.last_s < GAP_S else now_s
        self._held.put((share, name), HeldSender(twin, share != twin, name, filling, since_s, now_s))

    def admitted(self, share: int, name: str) -> None:
        """Note that a message was accepted."""
        self._held.drop((share, name))

    def lasting(self, now_s: float) -> list[HeldSender]:
        """Return the senders that are being held back, the longest first."""
        self._held.drop_where(lambda one: now_s - one.last_s >= GAP_S)
        held = filter(None, map(self._held.get, list(self._held)))
        return sorted((one for one in held if one.last_s - one.since_s >= HELD_S), key=lambda one: one.since_s)

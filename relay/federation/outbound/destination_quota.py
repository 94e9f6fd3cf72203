"""Limits the number of unproven relays that one sender may address. No I/O.

An unproven relay has never accepted an envelope. Without the limit, a sender could invent relay names until this
relay's bounded table of remote relays is full.
"""

from rmb_peer.runtime.lru import Lru

SENDERS_MAX = 10_000
"""Maximum number of senders for which the recently addressed remote relays are remembered, with LRU eviction."""


class DestinationQuota:
    """Limits the number of different remote relays that one sender may address within a period.

    It applies to relays that have never accepted an envelope, since their names may be invented.
    """

    def __init__(self, names_max: int, keep_s: float) -> None:
        """Let each sender address `names_max` different remote relays.

        A relay counts against this limit until `keep_s` seconds after the sender last addressed it.
        """
        self._names_max = names_max
        self._keep_s = keep_s
        self._names: Lru[str, dict[str, float]] = Lru(SENDERS_MAX)

    def take(self, sender: str, name: str, now_s: float) -> bool:
        """Return whether `sender` may send to relay `name`, and if so, record that it does.

        The result is false if the sender has reached its limit of different relays and `name` is not one of them.
        """
        names = self._names.get(sender) or {}
        if name not in names and len(names) >= self._names_max:
            names = {other: used_s for other, used_s in names.items() if abs(now_s - used_s) < self._keep_s}
        allowed = name in names or len(names) < self._names_max
        if allowed:
            names[name] = now_s
        self._names.put(sender, names)
        return allowed

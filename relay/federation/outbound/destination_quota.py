"""How many relays that have never answered each sender writes to: their names are free, and the table of relays is not.
Pure; the time comes in."""

from rmb_peer.runtime.lru import Lru

SENDERS_MAX = 10_000
"""Senders remembered."""


class NamesOfSenders:
    """Allows each sender so many names at once."""

    def __init__(self, names_max: int, keep_s: float) -> None:
        """Set up.

        Args:
            names_max: of one sender.
            keep_s: how long a name counts after its last use.
        """
        self._names_max = names_max
        self._keep_s = keep_s
        self._names: Lru[str, dict[str, float]] = Lru(SENDERS_MAX)

    def take(self, sender: str, name: str, now_s: float) -> bool:
        """Count a name for a sender; false when it has too many others."""
        names = self._names.get(sender) or {}
        if name not in names and len(names) >= self._names_max:
            names = {other: used_s for other, used_s in names.items() if abs(now_s - used_s) < self._keep_s}
        allowed = name in names or len(names) < self._names_max
        if allowed:
            names[name] = now_s
        self._names.put(sender, names)
        return allowed

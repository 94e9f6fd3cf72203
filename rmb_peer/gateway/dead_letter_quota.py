"""How many dead letters a twin may cause with requests whose refusal it hears: else it could push out all others."""

import time
from collections.abc import Callable

from rmb_peer.queues.dead_letters import DeadLetterLimits
from rmb_peer.queues.keys import DEAD_ENTRIES_MAX

SHARE = 0.25
"""Of the dead letters that are kept, for one twin in one day."""

DAY_S = 24 * 3600


class LetterRoom:
    """Counts letters by twin and day."""

    def __init__(self, limits: DeadLetterLimits, clock: Callable[[], float] = time.monotonic) -> None:
        """Share out what is kept; `clock` gives seconds."""
        self._bytes_max = limits.bytes_in_force * SHARE
        self._entries_max = DEAD_ENTRIES_MAX * SHARE
        self._clock = clock
        self._day = 0
        self._had: dict[int, tuple[int, int]] = {}
        """Entries and bytes by twin, today."""

    def take(self, twin: int, size_bytes: int) -> bool:
        """Whether one more letter of a twin can be kept."""
        day = int(self._clock() // DAY_S)
        if day != self._day:
            self._day, self._had = day, {}
        entries, used_bytes = self._had.get(twin, (0, 0))
        if entries >= self._entries_max or (entries and 0 < self._bytes_max < used_bytes + size_bytes):
            return False
        self._had[twin] = entries + 1, used_bytes + size_bytes
        return True

"""Busy senders take turns, so that one who sends little never waits behind what all of them have.

What is counted are envelopes that cost much: those that are stored, forwarded or refused. One sender goes on in each
turn of the event loop. In a crowd the next one also waits for the store: so their backlog stays in their own
connections, and not in the queue to the store, which everybody shares.
"""

import asyncio
from collections.abc import Callable

CROWD = 4
"""Senders that wait. Fewer get long turns and fill large batches, which is cheaper."""

LONG_TURN, SHORT_TURN = 64, 8
"""Envelopes."""

UNSTORED_MAX = 32
"""Envelopes on their way to the store at which a crowd waits: about three milliseconds of a store's time."""

LOOKS_MAX, LOOK_S = 3, 0.001
"""Longest wait for the store before a turn: one that is far away, or syncs every write, needs larger batches."""


class Turns:
    """Those of one process."""

    def __init__(self) -> None:
        """Begin with nobody."""
        self._line = asyncio.Lock()
        self._waiting = 0

    async def take(self, unstored: Callable[[], int]) -> int:
        """Wait behind the others; the answer is how many envelopes the turn has.

        Args:
            unstored: envelopes that are on their way to the store.
        """
        self._waiting += 1
        try:
            async with self._line:
                await asyncio.sleep(0)
                if self._waiting < CROWD:
                    return LONG_TURN
                for _ in range(LOOKS_MAX):
                    if unstored() >= UNSTORED_MAX:
                        await asyncio.sleep(LOOK_S)
                return SHORT_TURN
        finally:
            self._waiting -= 1

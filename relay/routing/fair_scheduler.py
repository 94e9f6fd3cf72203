"""Round-robin scheduling of busy senders, so that their backlogs do not delay light senders.

Only costly envelopes count: those that are stored, forwarded or rejected. One sender proceeds per event loop iteration.
If many senders are waiting, the next one also waits for Redis to catch up. Backlogs thus stay in the senders' own
connections, instead of piling up as pending Redis writes.
"""

import asyncio
from collections.abc import Callable

CROWD = 4
"""Number of waiting senders at which round-robin turns are shortened to `SHORT_TURN` envelopes.

With fewer, each may send `LONG_TURN` envelopes, which makes larger Redis batches.
"""

LONG_TURN = 64
SHORT_TURN = 8
"""Number of envelopes that the relay reads from one sender per round-robin turn: `LONG_TURN` if fewer than `CROWD`
senders are waiting for a turn, otherwise `SHORT_TURN`.
"""

UNSTORED_MAX = 32
"""Number of pending mailbox writes at which the scheduler pauses briefly, so that Redis can catch up.

The pause delays the next sender's turn, and only applies if many senders are waiting. Redis needs about three
milliseconds for this many writes.
"""

LOOKS_MAX = 3
LOOK_S = 0.001
"""Maximum number of pauses before a sender's round-robin turn, and the seconds of each pause.

The scheduler pauses while too many mailbox writes are pending. The wait is kept short because some Redis servers are
only fast with large batches: remote ones, and those that fsync every write.
"""


class FairScheduler:
    """Round-robin scheduler for the busy senders of one relay process.

    Their connections take turns to have envelopes routed, so that no sender's backlog delays the others.
    """

    def __init__(self) -> None:
        self._line = asyncio.Lock()
        self._waiting = 0

    async def take(self, unstored: Callable[[], int]) -> int:
        """Wait for the calling sender's turn in the round-robin among busy senders, and return the number of envelopes
        that it may send in that turn.

        Args:
            unstored: returns the number of in-flight mailbox appends.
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

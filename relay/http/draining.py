"""Staggered closing of sessions at shutdown, so that their clients do not all reconnect elsewhere at once."""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable, Iterable

GAP_S_MAX = 0.005
"""Maximum pause in seconds between closing one session and the next at shutdown.

The resulting 200 closes a second are expected to be harmless, and a relay with few sessions still stops quickly.
"""

TIMER_S = 0.001
"""Timer resolution in seconds.

A shutdown pauses between closing one session and the next. It skips pauses that are no longer than this value.
"""

WIND_UP_S_MAX = 4.0
"""Seconds that a shutdown waits for the sessions to close, after the last of them was told to stop.

This allows one second for the last acknowledgements, and two for in-flight frames and the closing handshake. The
remaining second is a safety margin.
"""


async def stop_one_by_one(
    stops: Iterable[Callable[[], None]],
    spread_s: float,
    *,
    shuffle: Callable[[list[Callable[[], None]]], None] = random.shuffle,
    clock: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
) -> None:
    """Stop all sessions in random order, evenly over `spread_s` or less.

    Args:
        stops: one idempotent callback per session, which closes it.
        spread_s: the maximum time from the first to the last.
        shuffle: randomises the order in place.
        clock: returns monotonic seconds.
        sleep: waits for the given seconds.
    """
    waiting = list(stops)
    if not waiting:
        return
    shuffle(waiting)
    gap_s = min(GAP_S_MAX, spread_s / len(waiting))
    began_s = clock()
    for number, stop in enumerate(waiting, 1):
        stop()
        ahead_s = began_s + number * gap_s - clock()
        if ahead_s > TIMER_S and number < len(waiting):
            await sleep(ahead_s)

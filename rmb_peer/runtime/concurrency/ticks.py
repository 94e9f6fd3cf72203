"""Pauses for periodic work that end together, so that an idle process wakes up once for all of its loops."""

import asyncio

_EARLY_S = 0.005  # uvloop counts whole milliseconds, so a timer can fire just before its time


def until_tick_s(period_s: float) -> float:
    """Return `period_s`, shortened to end at a multiple of itself on the loop's clock, or at a whole second."""
    if period_s <= _EARLY_S:
        return period_s
    return period_s + _EARLY_S - (asyncio.get_running_loop().time() + _EARLY_S) % min(period_s, 1.0)


async def next_tick(period_s: float) -> None:
    """Sleep for `until_tick_s`. The pause can be very short, so it is no delay for a retry."""
    await asyncio.sleep(until_tick_s(period_s))

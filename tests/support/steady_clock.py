"""A monotonic clock that leaves out the time in which the event loop did not get to run."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

STEP_S = 0.005
"""The most that the clock advances in one turn of the event loop."""


@asynccontextmanager
async def steady_clock() -> AsyncIterator[None]:
    """Replace `time.monotonic`, and with it the clock of the event loop. Use it as a decorator of a test.

    A timeout of 0.2 s then lasts at least 40 turns of the loop, so a peer in the same loop is never late because the
    machine stalled. It does not help against a slow thread or another process.
    """
    loop, real = asyncio.get_running_loop(), time.monotonic
    last = (real(), real())  # the real and the steady time of the last tick; one value, because threads read it

    def now_s() -> float:
        real_s, steady_s = last
        return steady_s + min(real() - real_s, STEP_S)

    def tick() -> None:
        nonlocal last, timer
        last = (real(), now_s())
        timer = loop.call_at(last[1] + STEP_S / 2, tick)  # from a later reading, the clock might never get there

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "monotonic", now_s)
        timer = loop.call_soon(tick)
        try:
            yield
        finally:
            timer.cancel()

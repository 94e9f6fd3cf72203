"""The clock for tests with short timeouts."""

import asyncio
import time

import pytest

from tests.support.steady_clock import steady_clock


@steady_clock()
async def test_a_stall_expires_no_timeout_but_waiting_does() -> None:
    async with asyncio.timeout(0.05):
        time.sleep(0.1)
        await asyncio.sleep(0.001)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(asyncio.Event().wait(), 0.05)

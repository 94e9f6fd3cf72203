"""Requests wait while their peer's responses fill the window, and nothing stays reserved."""

import asyncio

import pytest

from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.messages import receive_window
from rmb_peer.bridges.messages.receive_window import BUFFER_BYTES_MAX, WINDOW_BYTES, ReceiveWindow


async def test_backlog_requests_wait_in_order_and_long_polls_do_not():
    window = ReceiveWindow()
    first = await window.reserve(1)
    first.fill(WINDOW_BYTES)
    cancelled, large, small = (asyncio.create_task(window.reserve(size)) for size in (1, 2 * WINDOW_BYTES, 1))
    await asyncio.sleep(0)
    assert (window.try_reserve(1), bool(window.try_reserve(0))) == (None, True)
    cancelled.cancel()
    first.release()
    slot = await large
    assert not small.done()
    slot.release()
    (await small).release()
    assert window.try_reserve(WINDOW_BYTES) is not None


async def test_a_reservation_without_a_response_lapses(monkeypatch):
    monkeypatch.setattr(receive_window, "RESERVE_S_MAX", 0)
    window = ReceiveWindow()
    late = await window.reserve(WINDOW_BYTES)
    await window.reserve(WINDOW_BYTES)
    late.fill(5)
    assert window.buffered_bytes == 5


async def test_responses_beyond_the_buffer_are_dropped():
    window = ReceiveWindow()
    window.try_reserve(0).fill(BUFFER_BYTES_MAX - 1)
    window.try_reserve(0).fill(1)
    with pytest.raises(BadRecord, match="faster than"):
        window.try_reserve(0).fill(1)
    ReceiveWindow().try_reserve(0).fill(BUFFER_BYTES_MAX + 1)

"""A metered gateway and a real relay: the relay leaves the pinging to the gateway."""

import asyncio
import time

import pytest

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.heartbeat import Heartbeat, KeepaliveSettings
from rmb_peer.transport.inbox import Inbox
from rmb_peer.transport.relay_link import METERED_IDLE_S, METERED_RELAY_IDLE_S, RELAY_IDLE_S, RHYTHM
from rmb_peer.transport.relay_pool import RelayPool
from tests.support.relay import TestBed, token
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest.mark.parametrize(
    ("metered", "idle_s"), [(False, {RHYTHM.idle_s, RELAY_IDLE_S}), (True, {METERED_IDLE_S, METERED_RELAY_IDLE_S})]
)
async def test_both_ends_use_the_gateways_choice(
    bed: TestBed, monkeypatch: pytest.MonkeyPatch, metered: bool, idle_s: set[float]
) -> None:
    used: list[float] = []
    create = Heartbeat.__init__

    def noting(heartbeat: Heartbeat[object], now: float, rhythm: KeepaliveSettings) -> None:
        used.append(rhythm.idle_s)
        create(heartbeat, now, rhythm)

    monkeypatch.setattr(Heartbeat, "__init__", noting)
    pool = RelayPool(
        [bed.app.url],
        Inbox(),
        make_token=lambda: token(Address(7)),
        clock=time.monotonic,
        wall_clock=time.time,
        random=lambda: 0.0,
        message_bytes_max=1000,
        twin=7,
        metered=metered,
    )
    running = asyncio.create_task(pool.run())
    try:
        await until(lambda: len(used) >= 2)
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
    assert set(used) == idle_s

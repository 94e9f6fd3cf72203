"""The pings of one connection: what they measure."""

import asyncio
import socket
import sys
from collections.abc import Callable
from typing import Any

import pytest

from rmb_peer.protocol.heartbeat import KeepaliveSettings
from rmb_peer.transport.dialling import dial
from rmb_peer.transport.keepalive import KeepaliveDriver
from rmb_peer.transport.tcp import limit_buffers, tcp_state
from tests.support.waiting import PATIENCE_S, until
from tests.transport.test_client_socket import MAX, dialled, raw_server


class Line:
    """A socket whose pongs come when told, with the figure that a coarse clock gives."""

    def __init__(self) -> None:
        self.pinged: asyncio.Queue[bytes] = asyncio.Queue()
        self.pong_listeners: list[Callable[[bytes], None]] = []
        self.transport = self

    def on_pong(self, payload: bytes) -> None:
        for listener in self.pong_listeners:
            listener(payload)

    def get_write_buffer_size(self) -> int:
        return 0

    def get_extra_info(self, name: str) -> "Line":
        return self

    def getsockopt(self, *option: int) -> bytes:
        raise OSError("not a system's socket")

    async def ping(self, data: bytes) -> None:
        self.pinged.put_nowait(data)


async def test_a_round_trip_is_measured_with_our_own_clock() -> None:
    """An event loop's clock may count whole milliseconds; a loopback line is faster than that."""
    line: Any = Line()
    now_s = 100.0
    confirmed: list[list[int]] = []
    pulse: KeepaliveDriver[int] = KeepaliveDriver(line, KeepaliveSettings(), lambda: now_s, confirmed.append)
    pulse.writes(10, 7)
    running = asyncio.create_task(pulse.run())
    try:
        now_s = 200.0  # long after the ping is due
        pulse.soon()
        payload = await asyncio.wait_for(line.pinged.get(), PATIENCE_S)
        now_s = 200.0004
        line.on_pong(b"another")
        assert pulse.round_trip_s is None
        line.on_pong(payload)
        assert pulse.round_trip_s is not None
        assert abs(pulse.round_trip_s - 0.0004) < 1e-6
        assert confirmed == [[7]]
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


@pytest.mark.parametrize(("waiting_bytes", "responds", "lasts"), [(0, False, False), (5, False, True), (0, True, True)])
async def test_writes_that_only_fill_buffers_do_not_keep_a_link_alive(waiting_bytes, responds, lasts) -> None:
    """A hung proxy's kernel takes small writes for hours. A slow link has a backlog, or its peer sends something."""
    line: Any = Line()
    line.get_write_buffer_size = lambda: waiting_bytes
    line.abort = lambda: None
    now_s = 0.0
    pulse: KeepaliveDriver[int] = KeepaliveDriver(line, KeepaliveSettings(), lambda: now_s, list)
    running = asyncio.create_task(pulse.run())
    for entry in range(20):
        now_s += 10.0
        if responds:
            pulse.heard()
        pulse.writes(100, entry)
        pulse.soon()
        await asyncio.sleep(0)
    running.cancel()
    (ended,) = await asyncio.gather(running, return_exceptions=True)
    assert isinstance(ended, asyncio.CancelledError if lasts else TimeoutError)


@pytest.mark.skipif(sys.platform != "linux", reason="needs TCP_INFO")
@pytest.mark.parametrize("peer_reads", [False, True])
async def test_a_backlog_below_the_write_buffer_keeps_a_link_alive_while_it_moves(peer_reads) -> None:
    """A TLS transport reports an empty write buffer while a whole message waits in the layers below it."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        _, writer = await asyncio.open_connection(*server.getsockname())
        peer, _ = server.accept()
    line: Any = Line()
    line.get_extra_info = writer.get_extra_info
    line.abort = lambda: None
    now_s = 0.0
    pulse: KeepaliveDriver[int] = KeepaliveDriver(line, KeepaliveSettings(), lambda: now_s, list)
    running = asyncio.create_task(pulse.run())
    with peer, pytest.MonkeyPatch.context() as patch:
        patch.setattr("rmb_peer.transport.keepalive.silent_s", lambda _: now_s)
        writer.write(bytes(2**20))
        for _ in range(8):
            now_s += 30.0
            if peer_reads:
                moved_bytes = tcp_state(line).moved_bytes
                peer.recv(2**16)
                await until(lambda: tcp_state(line).moved_bytes > moved_bytes)  # noqa: B023
            pulse.soon()
            await asyncio.sleep(0)
        writer.transport.abort()
    running.cancel()
    (ended,) = await asyncio.gather(running, return_exceptions=True)
    assert isinstance(ended, asyncio.CancelledError if peer_reads else TimeoutError)


async def test_a_ping_behind_a_full_write_buffer_times_out() -> None:
    """A frozen relay's kernel keeps the connection open, so only the ping's timeout ends it."""
    thawed = asyncio.Event()
    loop = asyncio.get_running_loop()

    async def freeze(writer):
        await thawed.wait()
        writer.transport.abort()

    async with raw_server(freeze) as url, dialled(dial(url, (), MAX)) as client:
        limit_buffers(client.transport)
        client.transport.write(bytes(2**24))
        pulse = KeepaliveDriver(client, KeepaliveSettings(idle_s=0, dead_s=0.05), loop.time, list)
        try:
            with pytest.raises(TimeoutError, match="no response to a ping"):
                await pulse.run()
        finally:
            thawed.set()

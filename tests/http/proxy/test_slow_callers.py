"""Callers that send or read slowly, or not at all, and what they may hold at `serve --http` and the proxy."""

import asyncio
import logging
import socket
import tracemalloc
from contextlib import suppress

import pytest

from rmb_peer.connections.connection import Reset
from rmb_peer.connections.connections import Connections
from rmb_peer.connections.core import limits
from rmb_peer.protocol.pb.stream_pb2 import ConnectionFrame
from rmb_peer.runtime.logs import get_logger
from rmb_peer.sdk import Client
from tests.http.proxy.proxied import setup as setup
from tests.http.proxy.test_connected import SWITCH, UPGRADE, raw, start
from tests.support.shared_network import shared_network
from tests.support.steady_clock import steady_clock
from tests.support.waiting import PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network((), (), ())

GET = b'{"method": "GET", "target": "/", "length": 0}\n'


class Endless:
    """A script that sends a body without an end."""

    def __init__(self, head=b"HTTP/1.1 200 OK\r\nContent-Length: 1000000000000\r\n\r\n"):
        self.head, self.closed = head, asyncio.Event()

    async def __call__(self, reader, writer):
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 128 * 1024)
        writer.transport.set_write_buffer_limits(0)
        writer.write(self.head)
        with suppress(ConnectionError):
            while True:
                writer.write(bytes(8192))
                await writer.drain()
        self.closed.set()


def with_short_timeout(setup, script):
    """Give `serve` a timeout of 1 s, but only once the request has reached the server."""

    async def shorten(reader, writer):
        setup.service._upstream.timeout_s = 1
        await script(reader, writer)

    return shorten


async def opened(setup, head, site=0):
    url = setup.network.sites[site].store.url
    client = await setup.stack.enter_async_context(Client(url))
    connections = await setup.stack.enter_async_context(Connections(url))
    connection = await connections.open(client, setup.twin, "app", "http", PATIENCE_S)
    setup.stack.callback(connection.close)
    await connection.write(head)
    return connection


async def test_the_uploads_of_one_site_leave_the_spare_worker_to_others(setup):
    await start(setup, workers_limit_load=True, spare_workers=1)
    setup.server.scripts = [lambda reader, writer: reader.read()]
    first = await opened(setup, b'{"method": "PUT", "target": "/"}\nx')
    await until(lambda: setup.server.requests)
    second = await opened(setup, GET)
    await until(lambda: setup.service._upstream.counts.running == 2)
    await second.drain(PATIENCE_S)
    assert b'"status":200' in await (await opened(setup, GET, site=2)).read()
    assert len(setup.server.requests) == 2 and b"Connection: close" in setup.server.requests[0]
    first.close()
    assert b'"status":200' in await second.read()


@pytest.mark.parametrize("way", ["whole exchange", "rest of a response"])
async def test_a_download_that_is_not_read_times_out(setup, way):
    await start(setup)
    setup.server.scripts = [with_short_timeout(setup, endless := Endless())]
    if way == "whole exchange":
        with pytest.raises(Reset, match="read nothing of the response for 1 s"):
            await asyncio.wait_for((await opened(setup, GET)).wait_ended(), PATIENCE_S)
    else:
        _, writer = await raw(setup, "GET", "\r\n")
        setup.stack.callback(writer.transport.abort)
    await asyncio.wait_for(endless.closed.wait(), PATIENCE_S)
    assert setup.service._upstream.counts.errors == {504: 1}


async def test_a_websocket_whose_head_is_not_accepted_times_out(setup):
    await start(setup)
    setup.server.scripts = [with_short_timeout(setup, endless := Endless(SWITCH))]
    connection = await opened(setup, b"")
    connection._send(connection._head, ConnectionFrame(window_number=2**30, window_end=0).SerializeToString())
    await until(lambda: connection._core.progress)
    await connection.write(b'{"method": "GET", "target": "/", "upgrade": "websocket"}\n')
    with pytest.raises(Reset, match="read nothing"):
        await asyncio.wait_for(connection.wait_ended(), PATIENCE_S)
    await asyncio.wait_for(endless.closed.wait(), PATIENCE_S)


@steady_clock()
async def test_a_slow_reader_with_a_closed_window_does_not_time_out(setup, monkeypatch):
    monkeypatch.setattr(limits, "BUFFERED_BYTES", 8 * 2**20)  # as if it had read fast until now
    monkeypatch.setattr(limits, "LATE_S", PATIENCE_S)
    monkeypatch.setattr(limits, "DISK_TOTAL_BYTES", 0)  # the window closes only for bytes in memory
    await start(setup, timeout_s=2)
    setup.server.scripts = [Endless()]
    connection = await opened(setup, GET)
    await until(lambda: connection._core._unread.held_bytes > 6 * 2**20)
    monkeypatch.setattr(limits, "PEER_BYTES", 3 * 2**20)  # as if other connections had taken the memory
    for _ in range(16):
        await connection.read()
        await asyncio.sleep(0.3)  # the reader's pace
    assert setup.service._connected.tasks and not setup.service._upstream.counts.errors


@pytest.mark.ci_rows("websocket")
@pytest.mark.parametrize("is_websocket", [False, True], ids=["download", "websocket"])
async def test_many_stalled_clients_hold_little_memory(setup, monkeypatch, is_websocket):
    monkeypatch.setattr(limits, "PEER_BYTES", 2**19)
    monkeypatch.setattr("rmb_peer.http.sized_reads.SHARED_BYTES", 2**18)
    await start(setup)
    count, counts = 20, setup.service._connections.counts
    setup.server.scripts = [Endless(SWITCH) if is_websocket else Endless() for _ in range(count)]
    request = f"GET /{setup.twin}/app/x HTTP/1.1\r\nHost: localhost\r\n" + (UPGRADE if is_websocket else "\r\n")
    tracemalloc.start()
    setup.stack.callback(tracemalloc.stop)
    for _ in range(count):
        client = setup.stack.enter_context(socket.socket())
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        client.connect(("127.0.0.1", setup.port))
        client.sendall(request.encode())
        client.setblocking(False)
        await asyncio.get_running_loop().sock_recv(client, 1)
    sent = None
    while sent != (sent := counts["sent bytes"]):
        await asyncio.sleep(0.2)
    assert tracemalloc.get_traced_memory()[0] < count * 300_000  # both programs, and the service


@pytest.mark.ci_rows("client")
@pytest.mark.parametrize("side", ["client", "service"])
async def test_a_websocket_that_is_reset_does_not_look_closed(setup, side, caplog):
    caplog.set_level(logging.INFO, get_logger("serve").name)
    await start(setup)
    accepted = asyncio.Queue()

    async def switch(reader, writer):
        writer.write(SWITCH)
        accepted.put_nowait(reader)
        await asyncio.Event().wait()

    setup.server.scripts = [switch]
    reader, _ = await raw(setup, "GET", UPGRADE)
    await reader.readuntil(b"\r\n\r\n")
    setup.proxy._services.connections.reset_all(503, "broken")
    with pytest.raises(ConnectionResetError):
        await (reader if side == "client" else await accepted.get()).read()
    await until(lambda: "connection reset" in caplog.text)

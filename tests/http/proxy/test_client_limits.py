"""The proxy with slow, idle and large clients."""

import asyncio
import socket
import sys
from contextlib import suppress

import pytest

from rmb_peer.connections.local_buffers import RECEIVE_BYTES, SEGMENT_BYTES
from rmb_peer.http.messages import SCHEMA, HttpResponse, encode_response
from rmb_peer.http.proxy import limits
from rmb_peer.sdk.payloads import Payload
from tests.http.proxy.proxied import Events, response
from tests.http.proxy.proxied import setup as setup
from tests.support.shared_network import shared_network
from tests.support.slow_redis import slow_redis_is_no_outage as slow_redis_is_no_outage
from tests.support.steady_clock import steady_clock
from tests.support.waiting import PATIENCE_S

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network((), ("--allow", "*:web", "--allow", "*:raw"))


@steady_clock()
async def test_a_client_that_reads_slowly_is_not_disconnected(setup):
    """One part takes longer than the timeout, and so does a third of the kernel's default buffer."""
    await setup.start(client_timeout_s=2)
    size = 6 * 2**20

    async def whole(request):
        return Payload(encode_response(HttpResponse(200, (), bytes(size))), SCHEMA)

    async with setup.http.get(await setup.offer_raw(whole)) as got:
        for _ in range(50):
            size -= len(await got.content.readexactly(32 * 1024))
            await asyncio.sleep(0.1)  # the client's pace
        assert len(await got.content.read()) == size


async def test_a_client_that_does_not_read_stops_the_service_and_is_disconnected(setup):
    await setup.start(client_timeout_s=1)
    sent, closed = [], asyncio.Event()

    async def endless(_, writer):
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000000\r\n\r\n")
        with suppress(ConnectionError):
            while len(sent) < 100:
                writer.write(bytes(2**20))
                await writer.drain()
                sent.append(1)
        closed.set()

    setup.server.scripts = [endless]
    await setup.connect_untimed("GET")
    await asyncio.wait_for(closed.wait(), PATIENCE_S)
    assert len(sent) < 64  # socket buffers and the stream's window


async def test_slow_requests_time_out(setup):
    await setup.start(client_timeout_s=0.2)
    body = await setup.connect_untimed("POST", "Content-Length: 2\r\n\r\nx")
    head, _ = await setup.connect("GET", "Unfinished: ")
    with suppress(ConnectionResetError):  # if the timeout came before the proxy had read the bytes
        assert await head.read() == b""
    assert (await body.read()).startswith(b"HTTP/1.1 408") and setup.server.requests == []


async def test_idle_connections_make_way_and_busy_ones_are_limited(setup):
    await setup.start(requests=1)
    setup.server.scripts = [events := Events()]
    busy, _ = await setup.connect("GET")
    await busy.readuntil(b"data: 1\n\n")
    idle, _ = await setup.connect()
    status, headers, _ = await setup.fetch()
    assert (status, headers["Retry-After"], await idle.read()) == (429, "1", b"")
    events.writer.write(b"0\r\n\r\n")
    await busy.readuntil(b"0\r\n\r\n")
    assert (await setup.fetch())[0] == 200


async def test_large_bodies_share_a_budget(setup, monkeypatch):
    monkeypatch.setattr(limits, "SHARED_BYTES", 2**19)
    monkeypatch.setattr("rmb_peer.http.proxy.exchange.SMALL_BODY_BYTES", 2**21)  # a connection frees what it has sent
    await setup.start()
    setup.server.scripts = [events := Events()]
    holder, _ = await setup.connect("POST", f"Content-Length: {2**20}\r\n\r\n" + "x" * 2**20)
    await holder.readuntil(b"data: 1\n\n")
    assert [(await setup.fetch("POST", data=bytes(size)))[0] for size in (2**20, 1000)] == [429, 200]
    events.writer.write(b"0\r\n\r\n")
    await holder.readuntil(b"0\r\n\r\n")
    assert (await setup.fetch("POST", data=bytes(2**20)))[0] == 200


async def test_a_request_body_leaves_room_for_its_response(setup, monkeypatch):
    monkeypatch.setattr(limits, "SHARED_BYTES", 0)
    await setup.start()
    setup.server.scripts = [response(bytes(200_000))]
    status, _, body = await setup.fetch("POST", data=bytes(limits.OWN_BYTES))
    assert (status, len(body)) == (200, 200_000)


@pytest.mark.release
@pytest.mark.skipif(sys.platform != "linux", reason="the sizes are those of Linux")
async def test_a_local_client_gets_small_buffers(setup):
    await setup.start()
    setup.server.scripts = [response()]
    reader, _ = await setup.connect("GET")
    await reader.readuntil(b"\r\n\r\n")
    (accepted,) = (handler.transport.get_extra_info("socket") for handler in setup.connections.connections)
    assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= SEGMENT_BYTES
    assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) == 2 * RECEIVE_BYTES

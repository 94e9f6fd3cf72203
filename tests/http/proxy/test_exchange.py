"""The course of an exchange: late and interim heads, headers about hops, the end of a body, and a stop."""

import asyncio
import logging
import socket

import pytest

from rmb_peer.connections.pipes import reset_on_close
from tests.http.proxy.proxied import TOKEN
from tests.http.proxy.proxied import setup as setup
from tests.http.proxy.test_connected import DATA, SWITCH, UPGRADE, raw, start
from tests.support.scripted_http import OK, sends
from tests.support.shared_network import shared_network
from tests.support.steady_clock import steady_clock
from tests.support.waiting import NEVER_S, PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network((), ())

HINTS = b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\nSet-Cookie: a=1; Path=/\r\n\r\n"


async def head(reader):
    return await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), PATIENCE_S)


async def held(setup, first=b"", method="GET", rest="\r\n"):
    """Send a request that gets only `first`. Return the client's reader and writer, and the server's writer."""
    arrived = asyncio.Future()

    async def hold(_, writer):
        writer.write(first)
        arrived.set_result(writer)

    setup.server.scripts.append(hold)
    client = await raw(setup, method, rest)
    return *client, await asyncio.wait_for(arrived, PATIENCE_S)


async def on_connections(setup, count):
    await until(lambda: setup.proxy._services.count == len(setup.service._connected.tasks) == count)


async def test_long_polls_need_no_worker_and_no_slot_of_the_proxy(setup):
    await start(setup, proxy={"requests": 1})
    polls = []
    for _ in range(4):
        polls.append(await held(setup, method="POST"))
        await on_connections(setup, len(polls))
    assert (await setup.fetch())[0] == 200
    _, client, server = polls.pop()
    client.close()
    await until(server.is_closing)
    ends = {b"200": OK, b"204": b"HTTP/1.1 204 No Content\r\n\r\n", b"502": b"nonsense\r\n\r\n"}
    for (reader, _, server), (status, sent) in zip(polls, ends.items(), strict=True):
        server.write(sent)
        assert (await head(reader)).split()[1] == status
    assert await polls[0][0].readexactly(2) == b"ok"
    await on_connections(setup, 0)
    assert setup.service._connections.counts["reset"] == 2


@pytest.mark.parametrize("options", [{"connections_max": 0}, {"retries": 1}, {"workers_limit_load": True}])
async def test_a_request_keeps_its_worker_if_it_may_not_use_a_connection(setup, options):
    await start(setup, **options)
    reader, _, server = await held(setup, HINTS)
    server.write(OK)
    assert (await head(reader)).startswith(b"HTTP/1.1 200")


@pytest.mark.parametrize("rest", ["\r\n", "Content-Length: 2\r\n\r\nab"], ids=["message", "connection"])
async def test_interim_responses_arrive_at_once_with_the_rules_for_headers(setup, rest):
    await start(setup, proxy={"body_bytes": 1})
    reader, _, server = await held(setup, b"HTTP/1.1 100 Continue\r\n\r\n" + HINTS, "POST", rest)
    expected = HINTS.replace(b"</", b"</%d/app/" % setup.twin).replace(b"=/", b"=/%d/app" % setup.twin)
    assert (await head(reader)).startswith(expected[:-2])
    server.write(b"HTTP/1.1 102 Processing\r\n\r\n" + OK)
    assert [(await head(reader)).split()[1] for _ in range(2)] == [b"102", b"200"]
    assert await reader.readexactly(2) == b"ok"


async def test_http_1_0_needs_no_host_and_gets_no_interim_response_and_a_close(setup):
    await start(setup)
    setup.server.scripts = [sends(HINTS + b"HTTP/1.1 200 OK\r\n\r\n" + DATA[:300_000], close=True)]
    reader, writer = await setup.connect()
    writer.write(b"GET /%d/app/x HTTP/1.0\r\nConnection: keep-alive\r\n\r\n" % setup.twin)
    assert (await head(reader)).startswith(b"HTTP/1.0 200")
    assert await asyncio.wait_for(reader.read(), PATIENCE_S) == DATA[:300_000]


async def test_a_body_without_a_length_that_ends_with_a_reset_looks_truncated(setup):
    await start(setup)
    reader, _, server = await held(setup, b"HTTP/1.1 200 OK\r\n\r\nhalf", rest="Connection: close\r\n\r\n")
    await reader.readuntil(b"half\r\n")
    reset_on_close(server.get_extra_info("socket"))
    server.transport.abort()
    assert await asyncio.wait_for(reader.read(), PATIENCE_S) == b""


async def test_upgrades_are_offered_and_demanded(setup):
    await start(setup)
    demand = b"HTTP/1.1 426 X\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nContent-Length: 2\r\n\r\nno"
    setup.server.scripts = [sends(demand)]
    status, headers, body = await setup.fetch()
    assert (status, headers["Upgrade"], body) == (426, "websocket", b"no") and "Upgrade" in headers["Connection"]

    async def echo(reader, writer):
        writer.write(SWITCH)
        writer.write(await reader.readline())

    setup.server.scripts = [echo]
    reader, writer = await raw(setup, "GET", UPGRADE.replace("websocket", "WebSocket, h2c"))
    assert (await head(reader)).startswith(b"HTTP/1.1 101") and b"h2c" not in setup.server.requests[1]
    writer.write(b"frame\n")
    assert await reader.readline() == b"frame\n"


async def test_options_counts_its_hops_and_may_ask_about_the_whole_service(setup):
    await start(setup)
    reader, writer = await setup.connect()
    for hops in (0, 3):
        writer.write(b"OPTIONS * HTTP/1.1\r\nHost: app.%d.localhost\r\nMax-Forwards: %d\r\n\r\n" % (setup.twin, hops))
        assert (await head(reader)).startswith(b"HTTP/1.1 200")
    (request,) = setup.server.requests
    assert request.startswith(b"OPTIONS / ") and b"\r\nMax-Forwards: 2\r\n" in request


async def test_an_allowed_origin_arrives_unchanged_and_via_is_added(setup):
    await setup.start(TOKEN, options={"origins": ["file://"], "adds_via": True})
    for origin, status in ("file://", 200), ("file://other", 403), ("null", 403):
        assert (await setup.fetch(headers={"Origin": origin, "Via": "1.0 front", "X-Rmb-Token": TOKEN}))[0] == status
    (request,) = setup.server.requests
    assert b"\r\nOrigin: file://\r\n" in request
    assert request.index(b"\r\nVia: 1.0 front\r\n") < request.index(b"\r\nVia: 1.1 rmb-peer\r\n")


@steady_clock()
async def test_a_service_that_reads_an_upload_steadily_may_take_longer_than_the_timeout(setup):
    async def read_slowly(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        for _ in range(100):
            await reader.readexactly(len(DATA) // 100)
            await asyncio.sleep(0.08)  # the service's pace
        writer.write(OK)
        writer.close()

    server = await setup.stack.enter_async_context(await asyncio.start_server(read_slowly, "127.0.0.1", 0, limit=8192))
    server.sockets[0].setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 * 1024)
    await start(setup, f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", proxy={"timeout_s": 3})
    reader, writer = await raw(setup, "PUT", f"Content-Length: {len(DATA)}\r\n\r\n")
    writer.write(DATA)
    assert (await reader.readline()).startswith(b"HTTP/1.1 200")


async def test_a_stopped_service_waits_for_a_late_head_and_leaves_the_others_running(setup, monkeypatch):
    monkeypatch.setattr("rmb_peer.http.service.STOP_S", 0)
    await start(setup)
    reader, _, server = await held(setup)
    await on_connections(setup, 1)
    setup.service.stop()
    await until(lambda: setup.service._loop is None)
    other = f"{setup.root}/{setup.twin}/web/x"
    assert (await setup.fetch(url=other))[0] == 200
    monkeypatch.undo()
    server.write(OK)
    assert (await head(reader)).startswith(b"HTTP/1.1 200")
    await on_connections(setup, 0)
    setup.proxy.stop()
    await start(setup, proxy={"body_bytes": 1})
    for command in ("app", "web"):
        assert (await setup.fetch("PUT", f"{setup.root}/{setup.twin}/{command}/x", data=b"upload"))[0] == 200


@pytest.mark.parametrize("stopped", ["service", "proxy"])
async def test_connections_may_finish_after_a_stop_and_each_leaves_a_line(setup, caplog, monkeypatch, stopped):
    def lines(text):
        return {record.name: record.fields for record in caplog.records if record.msg == text}

    async def echo(reader, writer):
        writer.write(SWITCH)
        writer.write(2 * await reader.read())
        writer.close()

    caplog.set_level(logging.INFO, "rmb")
    monkeypatch.setattr("rmb_peer.http.proxy.server.STOP_S", 0.01)
    await start(setup, drain_s=NEVER_S, proxy={"options": {"drain_s": NEVER_S}})
    setup.server.scripts = [echo, echo]
    idle, _ = await setup.connect()
    (reader, writer), (unfinished, _) = [await raw(setup, "GET", UPGRADE) for _ in range(2)]
    await asyncio.gather(head(reader), head(unfinished))
    getattr(setup, stopped).stop()
    await until(lambda: lines("waiting for open connections"))
    if stopped == "proxy":
        assert await idle.read() == b""
        with pytest.raises(ConnectionRefusedError):
            await setup.connect()
    writer.write(bytes(1000))
    writer.write_eof()
    assert await reader.read() == bytes(2000)
    await until(lambda: len(lines("connection closed")) == 2)
    at_proxy, at_service = (lines("connection closed")[f"rmb.{name}"] for name in ("proxy", "serve"))
    assert 1000 < at_proxy["sent_bytes"] == at_service["received_bytes"] < 2000
    assert 2000 < at_proxy["received_bytes"] == at_service["sent_bytes"] < 3000
    assert (at_proxy["site"], at_service["command"]) == (str(setup.twin), "app")
    getattr(setup, stopped).abort()
    await until(lambda: len(lines("connection reset")) == 2)
    assert any(f"the {stopped} was stopped" in line["reason"] for line in lines("connection reset").values())


async def test_a_request_may_wait_for_its_service(setup):
    await setup.start()
    waiting = asyncio.create_task(setup.fetch(url=f"{setup.root}/{setup.twin}/raw"))
    await until(lambda: setup.network.sites[1].redis.llen("msgbus.raw"))
    await setup.start(waits=False)
    status, _, body = await setup.fetch(url=f"{setup.root}/{setup.twin}/raw")
    assert status == 503 and b"--wait-for-service" in body
    setup.server.scripts = [sends(OK)]
    await setup.offer_http(setup.server.url)
    assert (await waiting)[0] == 200


@pytest.mark.release
async def test_an_offline_site_gives_502_and_the_request_has_not_run(setup):
    gateway = setup.network.sites[1].gateway
    await gateway.stop()
    try:
        for waits in (False, True):
            await setup.start(waits=waits, timeout_s=PATIENCE_S)
            for sent in ({}, {"Upgrade": "websocket", "Connection": "Upgrade"}):
                status, headers, body = await setup.fetch(headers=sent)
                assert status == 502 and b"offline" in body and b"rmb-peer peers" in body
                assert "X-Rmb-Error" in headers and "X-Should-Retry" not in headers
    finally:
        await gateway.start()

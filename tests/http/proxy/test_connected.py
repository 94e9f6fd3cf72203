"""Uploads, WebSockets and large responses on connections, between the proxy and `serve --http`."""

import asyncio
import math
import random
import ssl
from contextlib import suppress
from io import BytesIO
from unittest.mock import patch

import aiohttp
import pytest
from websockets.asyncio.client import connect
from websockets.asyncio.server import serve
from websockets.exceptions import ConnectionClosedError, InvalidStatus

from rmb_peer.connections.connection import Reset
from rmb_peer.connections.connections import Connections
from rmb_peer.http.base_url import BaseUrl
from rmb_peer.http.messages import HEAD_BYTES_MAX, SCHEMA, HttpResponse, encode_response
from rmb_peer.http.service import HttpService
from rmb_peer.protocol.tls_pins import pin_of_certificate
from rmb_peer.sdk import Client, RemoteError
from rmb_peer.sdk.errors import ServiceError
from rmb_peer.sdk.payloads import Payload
from tests.http.proxy.proxied import Events, background, response
from tests.http.proxy.proxied import setup as setup
from tests.support.browser import browser, needs_chromium
from tests.support.certificates import issue
from tests.support.scripted_http import OK, rejecting_server, sends
from tests.support.shared_network import shared_network
from tests.support.waiting import NEVER_S, PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network((), ())

DATA = random.Random(1).randbytes(3_000_000)
UPGRADE = "Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
SWITCH = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"


async def start(setup, url=None, *, proxy=None, **options):
    """Offer a server as `app` with one worker, and start the proxy."""
    options = {"timeout_s": NEVER_S, "workers_limit_load": False, "retries": 0} | options
    setup.service = service = HttpService(
        setup.network.sites[1].store.url, "app", BaseUrl.parse(url or setup.server.url), workers=1,
        whole_bytes_max=1000, lease_s=30, **options,
    )  # fmt: skip
    await setup.stack.enter_async_context(background(service.serve(), service.stop))
    await setup.start(**{"upload_bytes": math.inf} | (proxy or {}))
    setup.url = f"{setup.root}/{setup.twin}/app/x"
    await until(lambda: service._connections.is_linked and setup.proxy._services.connections.is_linked)


async def raw(setup, method, rest):
    reader, writer = await setup.connect()
    writer.write(f"{method} /{setup.twin}/app/x HTTP/1.1\r\nHost: localhost\r\n{rest}".encode())
    return reader, writer


def carried(setup, way):
    return setup.service._connections.counts[f"{way} bytes"]


async def echo_server(setup):
    async def echo(websocket):
        setup.handshake = websocket.request
        with suppress(ConnectionClosedError):
            async for message in websocket:
                await websocket.send(message)

    def page(connection, request):
        return None if "Upgrade" in request.headers else connection.respond(200, "page")

    server = serve(echo, "127.0.0.1", 0, max_size=None, subprotocols=["chat"], process_request=page)
    return f"http://127.0.0.1:{(await setup.stack.enter_async_context(server)).sockets[0].getsockname()[1]}"


def websocket(setup, **options):
    return connect("ws" + setup.url[4:], max_size=None, subprotocols=["chat"], proxy=None, **options)


async def test_large_bodies_use_connections_that_end_cleanly(setup):
    await start(setup)
    setup.server.scripts = [response(DATA), response(DATA)]
    assert (await setup.fetch())[2] == DATA and carried(setup, "sent") > len(DATA) / 2
    status, _, body = await setup.fetch("PUT", data=BytesIO(DATA), expect100=True, headers={"X-Rmb-Source": "99"})
    assert (status, body) == (200, DATA)
    head, _, received = setup.server.requests[1].partition(b"\r\n\r\n")
    assert received == DATA and b"X-Rmb-Source: 99" not in head and b"X-Rmb-Source: " in head
    for counts in (setup.service._connections.counts, setup.proxy._services.connections.counts):
        await until(lambda counts=counts: counts["completed"] + counts["reset"] == 2)
        assert counts["reset"] == 0


@pytest.mark.parametrize("chunked", [None, True])
@pytest.mark.parametrize("options", [{}, {"workers_limit_load": True}, {"retries": 1}], ids=str)
@pytest.mark.parametrize("path", ["", "/x"])
async def test_an_upload_uses_a_connection_unless_it_may_be_retried(setup, chunked, options, path):
    """On a thin link, a message would expire on its way."""
    await start(setup, **options)
    url = setup.url.removesuffix("/x") + path
    for count in (1, 2):  # before and after the proxy knows the service
        assert (await setup.fetch("POST", url, data=DATA[:300_000], chunked=chunked))[0] == 200
        request = setup.server.requests[count - 1]
        assert b"Content-Length: 300000\r\n" in request and request.endswith(b"\r\n\r\n" + DATA[:300_000])
        assert carried(setup, "received") // 300_000 == (0 if "retries" in options else count)


@pytest.mark.parametrize(("room", "is_collected"), [(600_000, True), (599_999, False)])
async def test_a_buffered_upload_reaches_the_server_at_once(setup, monkeypatch, room, is_collected):
    """At the pace of a thin link, it would exceed the timeout of a server such as Gunicorn."""
    monkeypatch.setattr("rmb_peer.http.connected.COLLECTED_BYTES_MAX", room)
    await start(setup)
    upstream = setup.service._upstream
    with patch.object(upstream, "send", wraps=upstream.send) as spy:
        for _ in range(2):
            assert (await setup.fetch("POST", data=DATA[:600_000], chunked=True))[0] == 200
            assert setup.server.requests.pop().endswith(b"\r\n\r\n" + DATA[:600_000])
            assert (spy.call_args.args[1].body == DATA[:600_000]) is is_collected
            await until(lambda: not setup.service._connected.tasks)


@pytest.mark.parametrize(
    ("first", "second", "uses_connection"),
    [(190_000, 72_144, False), (190_000, 72_145, True), (300_000, 65_536, False), (300_000, 65_537, True)],
)
async def test_an_upload_beside_others_uses_a_connection(setup, monkeypatch, first, second, uses_connection):
    """On a thin link, its message would expire, whether the others are messages or on connections."""
    monkeypatch.setattr("rmb_peer.http.proxy.exchange.COLLECT_S", NEVER_S)
    await start(setup)
    released = asyncio.Event()

    async def hold(reader, writer):
        await released.wait()
        await response()(reader, writer)

    setup.server.scripts = [hold]
    services = setup.proxy._services
    held = asyncio.create_task(setup.fetch("POST", data=DATA[:first]))
    await until(lambda: setup.server.requests)
    with patch.object(services, "open_optional", wraps=services.open_optional) as spy:
        assert (await setup.fetch("POST", data=DATA[:second]))[0] == 200
    released.set()
    assert (await held)[0] == 200
    assert spy.called is uses_connection
    await until(lambda: not services.uploading)


@pytest.mark.parametrize(
    ("sent", "policy", "received"),
    [
        ({}, "no-referrer", "same-origin"),
        ({}, "no-referrer-when-downgrade", "no-referrer-when-downgrade"),
        ({"Sec-Fetch-Site": "none"}, "no-referrer", "no-referrer"),
        ({"User-Agent": "curl"}, "no-referrer", "no-referrer"),
    ],
)
async def test_a_page_without_tls_may_refer_to_its_own_origin(setup, sent, policy, received):
    """Otherwise the proxy would reject its scripts and forms as those of another page."""
    await start(setup)
    setup.server.scripts = [response(headers=f"Referrer-Policy: {policy}\r\n")]
    page = {"User-Agent": "Mozilla/5.0 Gecko", "Accept-Language": "en", "Upgrade-Insecure-Requests": "1"}
    host = {"Host": f"app.{setup.twin}.localhost:{setup.port}"}
    status, headers, _ = await setup.fetch(url=setup.root, headers=page | host | sent)
    assert (status, headers["Referrer-Policy"]) == (200, received)


async def test_a_service_that_collects_no_uploads_is_asked_only_once(setup):
    """Such as `serve` of 0.6.0, which logs a warning each time."""
    schemas = []

    async def handler(request):
        schemas.append(request.schema)
        if request.schema != SCHEMA:
            raise ServiceError(400, "unknown protocol")
        return Payload(encode_response(HttpResponse(200, connections=True)), SCHEMA)

    await start(setup)
    url = await setup.offer_raw(handler)
    for _ in range(2):
        assert (await setup.fetch("POST", url + "/x", data=DATA[:300_000], chunked=True))[0] == 200
    assert [schema == SCHEMA for schema in schemas] == [False, True, True]


@pytest.mark.parametrize("has_length", [True, False])
async def test_a_medium_response_uses_a_connection(setup, has_length):
    """On a thin link, the messages for one page's images would hold up all calls between the sites."""
    await start(setup)
    body = DATA[:100_000]
    setup.server.scripts = [response(body) if has_length else sends(b"HTTP/1.1 200 OK\r\n\r\n" + body, close=True)]
    assert (await setup.fetch())[2] == body
    assert carried(setup, "sent") >= len(body)


async def test_an_upload_in_a_message_may_be_overtaken(setup):
    await start(setup)
    client = setup.proxy._client
    with patch.object(client, "stream_call", wraps=client.stream_call) as spy:
        for size in (100, 100_000):
            assert (await setup.fetch("POST", data=DATA[:size]))[0] == 200
    assert [call.args[0].unordered for call in spy.call_args_list] == [False, True]


@pytest.mark.parametrize("ending", ["complete", "disconnect", "limit"])
async def test_only_a_complete_chunked_upload_gets_its_last_chunk(setup, ending):
    await start(setup, proxy={"body_bytes": 10, "upload_bytes": 100})
    started, rest = asyncio.Event(), asyncio.Queue()

    async def receive(reader, writer):
        await reader.readuntil(b"a" * 20 + b"\r\n")
        started.set()
        try:
            rest.put_nowait(await reader.readuntil(b"0\r\n\r\n"))
            writer.write(OK)
        except asyncio.IncompleteReadError as error:
            rest.put_nowait(error.partial)

    setup.server.scripts = [receive]
    reader, writer = await raw(setup, "PUT", f"Transfer-Encoding: chunked\r\n\r\n14\r\n{'a' * 20}\r\n")
    await asyncio.wait_for(started.wait(), PATIENCE_S)
    if ending == "disconnect":
        writer.close()
    else:
        writer.write((b"64\r\n" + bytes(100) + b"\r\n" if ending == "limit" else b"") + b"0\r\n\r\n")
        assert (await reader.readline()).split()[1] == (b"413" if ending == "limit" else b"200")
    assert await asyncio.wait_for(rest.get(), PATIENCE_S) == (b"0\r\n\r\n" if ending == "complete" else b"")
    assert len(setup.server.requests) == 1


async def test_an_early_response_arrives_although_the_service_closes_at_once(setup):
    await start(setup, setup.stack.enter_context(rejecting_server(10)))
    for _ in range(10):
        reader, writer = await raw(setup, "PUT", "Content-Length: 1000000000\r\n\r\n")
        writer.write(DATA)
        assert (await reader.readline()).startswith(b"HTTP/1.1 401")
        await reader.readuntil(b"\r\n\r\nno")
        writer.transport.abort()


async def test_with_tls_an_early_response_that_is_lost_is_named_as_a_cause(setup, tmp_path):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*issue(1).write(tmp_path))

    async def close(reader, writer):
        await reader.readline()
        writer.transport.abort()

    server = await setup.stack.enter_async_context(await asyncio.start_server(close, "127.0.0.1", 0, ssl=tls))
    pin = pin_of_certificate(ssl.PEM_cert_to_DER_cert(issue(1).certificate.decode()))
    await start(setup, f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}", pins=[pin])
    reader, writer = await raw(setup, "PUT", "Content-Length: 1000000000\r\n\r\n")
    writer.write(DATA)
    assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 502")
    assert b"a response that rejects an upload" in await reader.readline()
    writer.transport.abort()


@pytest.mark.parametrize("limited_by", [None, "serve", "proxy"])
async def test_a_stream_may_be_quiet_unless_pauses_are_limited(setup, limited_by):
    proxy = {"timeout_s": 2, "limits_pauses": limited_by == "proxy"}
    await start(setup, timeout_s=2, limits_pauses=limited_by == "serve", proxy=proxy)

    async def pause(reader, writer):
        writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")
        await (reader.read() if limited_by else asyncio.sleep(3))  # the service's pace
        writer.write(b"1\r\nb\r\n0\r\n\r\n")

    setup.server.scripts = [pause, pause]
    results = await asyncio.gather(setup.fetch(), setup.fetch("PUT", data=BytesIO(DATA)), return_exceptions=True)
    for result in results:
        assert isinstance(result, aiohttp.ClientPayloadError) if limited_by else result[2] == b"ab"


@pytest.mark.parametrize("body", [None, DATA], ids=["download", "upload"])
async def test_a_response_that_fails_looks_truncated(setup, body):
    await start(setup)
    setup.server.scripts = [events := Events()]
    async with setup.http.post(setup.url, data=body and BytesIO(body)) as got:
        await got.content.readuntil(b"\n\n")
        events.writer.close()
        with pytest.raises(aiohttp.ClientPayloadError):
            await got.read()


async def test_streams_free_their_worker_and_slot_and_count_as_connections(setup):
    await start(setup, connections_max=3, proxy={"requests": 1})
    setup.server.scripts = list(streams := [Events() for _ in range(3)])
    clients = []
    for _ in streams:
        clients.append(await raw(setup, "GET", "\r\n"))
        await clients[-1][0].readuntil(b"data: 1\n\n")
    assert (await setup.fetch())[0] == 200
    status, _, body = await setup.fetch("PUT", data=BytesIO(DATA))
    assert status == 429 and b"--connections-max of serve" in body and len(setup.server.requests) == 4
    for (_, writer), stream in zip(clients, streams, strict=True):
        writer.close()
        await asyncio.wait_for(stream.closed.wait(), PATIENCE_S)
    assert (await setup.fetch("PUT", data=BytesIO(DATA)))[0] == 200


async def test_the_proxy_limits_its_connections(setup):
    await start(setup, await echo_server(setup), proxy={"connections": 1})
    async with websocket(setup):
        with pytest.raises(InvalidStatus, match="429"):
            await websocket(setup)


async def test_explicit_workers_limit_uploads_too(setup):
    await start(setup, workers_limit_load=True)
    setup.server.scripts = [Events()]
    async with setup.http.put(setup.url, data=BytesIO(DATA)):
        setup.service._upstream.timeout_s = 1  # only for the wait for a worker
        status, _, body = await setup.fetch()
    assert status == 429 and b"--workers" in body and len(setup.server.requests) == 1


async def test_a_websocket_echoes_and_needs_no_worker(setup):
    await start(setup, await echo_server(setup), workers_limit_load=True)
    async with websocket(setup, compression=None) as one, websocket(setup, origin=setup.root) as other:
        for client, message in ((one, "text"), (other, "more"), (one, DATA)):
            await client.send(message)
            assert await client.recv() == message
        assert (await setup.fetch())[2] == b"page"
    assert (one.subprotocol, one.close_code, other.close_code) == ("chat", 1000, 1000)
    assert setup.handshake.headers["X-Rmb-Source"] == str(setup.network.sites[0].twin)
    with pytest.raises(InvalidStatus, match="403"):
        await websocket(setup, origin="http://other.test")
    await until(lambda: not setup.connections.connections[1:] and not setup.service._connected.tasks)


async def test_stopping_the_service_ends_a_websocket(setup):
    await start(setup, await echo_server(setup))
    async with websocket(setup) as client:
        setup.service.stop()
        with pytest.raises(ConnectionClosedError):
            await asyncio.wait_for(client.recv(), PATIENCE_S)


async def test_bytes_next_to_the_handshake_and_to_the_end_arrive(setup):
    await start(setup)

    async def switch(reader, writer):
        writer.write(SWITCH + b"first ")
        writer.write(await reader.read())
        writer.close()

    setup.server.scripts = [switch, sends(SWITCH + b"bye", close=True)]
    reader, writer = await raw(setup, "GET", UPGRADE + "early ")
    await reader.readuntil(b"\r\n\r\nfirst ")
    writer.write(b"last")
    writer.write_eof()
    assert await reader.read() == b"early last"
    reader, _ = await raw(setup, "GET", UPGRADE)
    assert (await reader.read()).endswith(b"\r\n\r\nbye")


async def test_nothing_is_tunnelled_unless_the_service_switches_to_websocket(setup):
    await start(setup)
    setup.server.scripts = [sends(OK), sends(SWITCH.replace(b"websocket", b"h2c")), sends(SWITCH)]
    for status in (b"200", b"502"):
        reader, writer = await raw(setup, "GET", UPGRADE + "GET /hidden HTTP/1.1\r\nHost: other.test\r\n\r\n")
        assert (await reader.readline()).split()[1] == status
        writer.close()
    assert (await setup.fetch("PUT", data=BytesIO(DATA)))[0] == 502
    assert [request.split()[1] for request in setup.server.requests] == [b"/x"] * 3


async def test_a_service_without_connections_gets_messages_or_the_client_a_clear_error(setup):
    await setup.start(upload_bytes=math.inf)
    schemas = []

    async def earlier(request):
        schemas.append(request.schema)
        if request.schema != SCHEMA:
            raise ServiceError(400, "invalid HTTP request")
        return Payload(encode_response(HttpResponse(200, connections=len(schemas) == 3)), SCHEMA)

    url = await setup.offer_raw(earlier) + "/x"
    assert [(await setup.fetch("PUT", url, data=DATA[:300_000]))[0] for _ in range(4)] == [200] * 4
    assert [schema == SCHEMA for schema in schemas] == [False, True, True, False, True, True]
    status, _, body = await setup.fetch("PUT", url, data=BytesIO(DATA))
    assert status == 413 and b"upgrade `rmb-peer serve" in body
    assert (await setup.fetch(url=url, headers={"Connection": "Upgrade", "Upgrade": "websocket"}))[0] == 501


async def test_a_caller_that_breaks_the_format_is_reset(setup):
    await start(setup)
    url = setup.network.sites[0].store.url
    async with Client(url) as client, Connections(url) as connections:
        with pytest.raises(RemoteError, match="use `rmb-peer proxy`"):
            await connections.open(client, setup.twin, "app", "tcp", PATIENCE_S)
        for sent, words in [
            (b"{", "did not arrive"),
            (b" " * (HEAD_BYTES_MAX + 1), "must end within"),
            (b'{"method": "GET", "target": "/../x", "upgrade": "websocket"}\n', "the path must not"),
            (b'{"method": "PUT", "target": "/", "length": 1}\nab', "differs from `length`"),
        ]:
            setup.service._upstream.timeout_s = 1 if words == "did not arrive" else NEVER_S
            connection = await connections.open(client, setup.twin, "app", "http", PATIENCE_S)
            await connection.write(sent)
            with pytest.raises(Reset, match=words):
                await connection.read()
            connection.close()
    assert setup.server.requests == []


@pytest.mark.release
@needs_chromium
async def test_a_page_opens_a_websocket_to_its_own_service_only(setup, tmp_path):
    await start(setup, await echo_server(setup))
    host = f"app.{setup.twin}.localhost:{setup.port}"
    script = f"""new Promise(done => {{
        const socket = new WebSocket('ws://{host}/live', 'chat');
        socket.onopen = () => socket.send('hello');
        socket.onmessage = event => done(event.data);
        socket.onerror = () => done('rejected');
    }})"""
    setup.server.scripts = [response(b"other", headers="Content-Type: text/html\r\n")]
    async with browser(tmp_path) as tab:
        for page, result in ((host, "hello"), (host.replace("app", "web"), "rejected")):
            await tab.open(f"http://{page}/")
            assert await tab.run(script) == result

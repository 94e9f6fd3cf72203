"""The proxy's errors, cancellation and logins, between real gateways."""

import asyncio
from io import BytesIO

import aiohttp
import pytest

from rmb_peer.http import service as http_service
from rmb_peer.http.messages import SCHEMA, HttpResponse, encode_response
from rmb_peer.http.proxy.server import Proxy
from rmb_peer.sdk.payloads import Payload
from tests.http.proxy.proxied import LIMITS, Events, background
from tests.http.proxy.proxied import setup as setup
from tests.support.ports import CLOSED
from tests.support.scripted_http import OK, sends
from tests.support.shared_network import shared_network
from tests.support.slow_redis import slow_redis_is_no_outage as slow_redis_is_no_outage
from tests.support.waiting import PATIENCE_S

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network((), ("--allow", "*:web", "--allow", "*:raw", "--allow", "*:stopped"))


async def test_errors_are_marked_and_say_what_to_do(setup):
    await setup.start()

    async def not_http(request):
        return {"status": 200}

    raw = await setup.offer_raw(not_http)
    setup.server.scripts = [sends(b"nonsense\r\n\r\n", close=True)]
    for url, options, status, code, words in [
        (f"{setup.root}/{setup.twin}/other", {}, 403, "403", b"[[serve]] table"),
        (f"{setup.root}/nowhere/web", {}, 404, "103", b"rmb-peer peers"),
        (setup.root, {}, 404, "proxy", b"/SITE/COMMAND/PATH"),
        (setup.url, {"headers": {"Host": "other.test"}}, 403, "proxy", b"--token-file"),
        (setup.url, {"headers": {"Origin": "http://other.test"}}, 403, "proxy", b"address bar"),
        (setup.url, {"data": BytesIO(bytes(2**20 + 1)), "expect100": True}, 413, "proxy", b"--body-max"),
        (setup.url, {"data": BytesIO(bytes(2**20 + 1)), "chunked": True}, 413, "proxy", b"--body-max"),
        (setup.url, {"headers": {f"H{n}": "x" * 9000 for n in range(8)}}, 431, "proxy", b"headers"),
        (setup.url, {"headers": {"Upgrade": "h2c, websocket"}}, 400, "proxy", b"WebSocket"),
        (raw, {}, 502, "proxy", b"serve --http"),
        (setup.url, {}, 502, "502", b"invalid response"),
    ]:
        async with aiohttp.request("GET", url, **options) as got:
            assert (got.status, got.headers["X-Rmb-Error"]) == (status, code) and words in await got.read()
    assert len(setup.server.requests) == 1


async def test_a_request_for_a_stopped_service_fails_and_has_not_run(setup):
    await setup.start(waits=False)
    status, headers, body = await setup.fetch("POST", f"{setup.root}/{setup.twin}/stopped")
    assert status == 503 and b"was not run" in body and "X-Should-Retry" not in headers


async def test_a_silent_service_times_out(setup):
    async def silent(request):
        await is_over.wait()

    is_over = asyncio.Event()
    await setup.start(timeout_s=1)
    status, headers, body = await setup.fetch(url=await setup.offer_raw(silent))
    is_over.set()
    assert (status, headers["X-Should-Retry"]) == (504, "false"), body


async def test_an_event_arrives_at_once_and_a_disconnect_cancels(setup):
    await setup.start()
    setup.server.scripts = [events := Events()]
    reader, writer = await setup.connect("GET")
    await reader.readuntil(b"data: 1\n\n")
    writer.close()
    await asyncio.wait_for(events.closed.wait(), PATIENCE_S)


async def test_a_disconnect_before_the_response_cancels(setup):
    await setup.start()
    closed = asyncio.Event()

    async def disconnect(service_reader, _):
        writer.close()
        await service_reader.read()
        closed.set()

    setup.server.scripts = [disconnect]
    _, writer = await setup.connect("GET")
    await asyncio.wait_for(closed.wait(), PATIENCE_S)


@pytest.mark.parametrize("version", ["1.0", "1.1"])
async def test_a_stream_that_fails_looks_truncated(setup, version):
    await setup.start()
    setup.server.scripts = [events := Events()]
    reader, _ = await setup.connect("GET", version=version)
    await reader.readuntil(b"data: 1\n\n")
    events.writer.close()
    if version == "1.0":
        with pytest.raises(ConnectionResetError):
            await reader.read()
    else:
        assert await reader.read() == b"\r\n"  # no last chunk


@pytest.mark.parametrize("length", ["3", "5"])
async def test_a_body_that_differs_from_its_length_looks_truncated(setup, length):
    await setup.start()

    async def parts(request):
        yield Payload(encode_response(HttpResponse(200, (("Content-Length", length),), b"ab")), SCHEMA)
        yield b"cd"

    with pytest.raises(aiohttp.ClientPayloadError):
        await setup.fetch(url=await setup.offer_raw(parts))


async def test_a_login_that_is_bound_to_a_connection_stays_with_its_client(setup, monkeypatch):
    monkeypatch.setattr(http_service, "IDLE_CONNECTION_S", 60)
    await setup.start()
    url = await setup.offer_http(setup.server.url)
    used = []

    async def note(_, writer):
        used.append(writer)
        writer.write(OK)

    setup.server.scripts = [note] * 5
    async with aiohttp.ClientSession() as other:
        for client, login in ((other, ""), (setup.http, "YQ=="), (setup.http, "Yg=="), (other, ""), (setup.http, "")):
            async with client.get(url, headers={"Authorization": f"NTLM {login}"} if login else {}) as got:
                assert await got.read() == b"ok"
    assert [used.index(writer) for writer in used] == [0, 1, 1, 0, 1]


async def test_a_login_outlasts_the_idle_time_of_other_connections(setup, monkeypatch):
    monkeypatch.setattr(http_service, "IDLE_CONNECTION_S", 0.0001)
    await setup.start()
    url = await setup.offer_http(setup.server.url)
    used = []

    async def note(_, writer):
        used.append(writer)
        writer.write(OK)

    setup.server.scripts = [note] * 2
    for step in ("YQ==", "Yg=="):
        async with setup.http.get(url, headers={"Authorization": f"NTLM {step}"}) as got:
            assert await got.read() == b"ok"
    assert used[0] is used[1]


async def test_an_unreachable_redis_is_an_error_response():
    proxy = Proxy(f"redis://:secret@127.0.0.1:{CLOSED}", "127.0.0.1", 0, None, LIMITS)
    async with background(proxy.run(), proxy.stop):
        await proxy.listening.wait()
        async with aiohttp.request("GET", f"http://127.0.0.1:{proxy.port}/7/web") as got:
            text = await got.text()
    assert got.status == 502 and "--redis" in text and "secret" not in text


async def test_an_offline_site_is_reported_before_the_timeout(setup):
    await setup.start()
    await setup.network.sites[1].gateway.stop()
    try:
        status, _, body = await setup.fetch()
        assert status == 502 and b"offline" in body, body
    finally:
        await setup.network.tidy()

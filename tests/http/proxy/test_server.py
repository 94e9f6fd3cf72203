"""The proxy between real clients, real gateways, `serve --http` and an HTTP server."""

import asyncio
import gzip
import logging
import random
import re
import shutil
import socket
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from io import BytesIO
from pathlib import Path

import aiohttp
import pytest
import pytest_asyncio

from rmb_peer.http import service as http_service
from rmb_peer.http.base_url import BaseUrl
from rmb_peer.http.messages import SCHEMA, HttpResponse, encode_response
from rmb_peer.http.proxy import limits
from rmb_peer.http.proxy.limits import Limits
from rmb_peer.http.proxy.server import Proxy
from rmb_peer.http.service import HttpService
from rmb_peer.monitoring.status_page.access import read_token
from rmb_peer.sdk.payloads import Payload
from rmb_peer.sdk.service import Service
from tests.support.browser import browser, needs_chromium
from tests.support.ports import CLOSED
from tests.support.programs import Program, running
from tests.support.scripted_http import OK, scripted_http, sends
from tests.support.shared_network import shared_network
from tests.support.slow_redis import slow_redis_is_no_outage as slow_redis_is_no_outage
from tests.support.waiting import NEVER_S, PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network((), ("--allow", "*:web", "--allow", "*:raw"))

LIMITS = Limits(requests=8, body_bytes=2**20, timeout_s=NEVER_S, client_timeout_s=NEVER_S)
EVENTS = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n"
TOKEN = "0123456789abcdef"


@asynccontextmanager
async def background(work, stop):
    task = asyncio.create_task(work)
    try:
        yield
    finally:
        stop()
        await task


@asynccontextmanager
async def offered(site):
    async with scripted_http() as server:
        service = HttpService(
            site.store.url, "web", BaseUrl.parse(server.url), workers=8, timeout_s=NEVER_S, whole_bytes_max=1000,
            lease_s=30, retries=0,
        )  # fmt: skip
        async with background(service.serve(), service.stop):
            yield server


class Setup:
    """A proxy at the first site; `server` is offered as `web` at the second."""

    def __init__(self, network, stack, server):
        self.network, self.stack, self.server = network, stack, server
        self.twin = network.sites[1].twin

    async def start(self, token=None, **changes):
        proxy = Proxy(self.network.sites[0].store.url, "127.0.0.1", 0, token, replace(LIMITS, **changes))
        await self.stack.enter_async_context(background(proxy.run(), proxy.stop))
        await proxy.listening.wait()
        self.proxy, self.connections = proxy, proxy._connections
        self.port, self.root = proxy.port, f"http://127.0.0.1:{proxy.port}"
        self.url = f"{self.root}/{self.twin}/web"
        self.http = await self.stack.enter_async_context(aiohttp.ClientSession(auto_decompress=False))

    async def fetch(self, method="GET", url=None, **options):
        async with self.http.request(method, url or self.url, allow_redirects=False, **options) as response:
            return response.status, response.headers, await response.read()

    async def connect(self, method=None, rest="\r\n", version="1.1"):
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        self.stack.callback(writer.close)
        if method:
            writer.write(f"{method} /{self.twin}/web HTTP/{version}\r\nHost: localhost\r\n{rest}".encode())
        return reader, writer

    async def connect_untimed(self, method, rest="\r\n"):
        """Connect as the first client, and send a head that a short `client_timeout_s` cannot cut off."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(self.connections, "_idle_s", 60)
            reader, writer = await self.connect()
            while not self.connections.connections:
                await asyncio.sleep(0.001)
        writer.write(f"{method} /{self.twin}/web HTTP/1.1\r\nHost: localhost\r\n{rest}".encode())
        return reader

    async def offer_http(self, url):
        service = HttpService(
            self.network.sites[1].store.url, "raw", BaseUrl.parse(url), workers=1, timeout_s=60, whole_bytes_max=1000,
            lease_s=30, retries=0,
        )  # fmt: skip
        await self.stack.enter_async_context(background(service.serve(), service.stop))
        return f"{self.root}/{self.twin}/raw"

    async def offer_raw(self, handler):
        service = Service(self.network.sites[1].store.url)
        service.add("raw", handler)
        await self.stack.enter_async_context(background(service.serve(), service.stop))
        return f"{self.root}/{self.twin}/raw"


@pytest_asyncio.fixture(loop_scope="module")
async def setup(shared, caplog):
    async with AsyncExitStack() as stack:
        yield Setup(shared, stack, await stack.enter_async_context(offered(shared.sites[1])))
    assert [record for record in caplog.get_records("call") if record.levelno >= logging.ERROR] == []


def response(body=b"", status="200 OK", headers=""):
    return sends(f"HTTP/1.1 {status}\r\n{headers}Content-Length: {len(body)}\r\n\r\n".encode() + body)


class Events:
    """A script that sends one event, and then waits until its connection is closed."""

    def __init__(self):
        self.closed = asyncio.Event()

    async def __call__(self, reader, writer):
        self.writer = writer
        writer.write(EVENTS + b"Connection: close\r\n\r\n9\r\ndata: 1\n\n\r\n")
        with suppress(ConnectionError):
            await reader.read()
        self.closed.set()


@pytest.mark.smoke
async def test_request_and_response_arrive_unchanged(setup):
    await setup.start()
    body = gzip.compress(b"text")
    setup.server.scripts = [response(body, "404 Not Found", "Content-Encoding: gzip\r\nX-Rmb-Error: 1\r\n")]
    status, headers, received = await setup.fetch(
        "PUT", f"{setup.url}/a/b?c=d", data=body, expect100=True,
        headers={"Content-Encoding": "gzip", "X-Rmb-Source": "99"},
    )  # fmt: skip
    assert (status, received, headers["Content-Encoding"]) == (404, body, "gzip") and "X-Rmb-Error" not in headers
    (request,) = setup.server.requests
    assert request.startswith(b"PUT /a/b?c=d ") and request.endswith(b"\r\n\r\n" + body)
    assert f"X-Rmb-Source: {setup.network.sites[0].twin}\r\n".encode() in request and b": 99" not in request


async def test_responses_without_a_body_keep_the_connection_usable(setup):
    await setup.start()
    setup.server.scripts = [
        sends(b"HTTP/1.1 200 OK\r\nContent-Length: 5000000\r\n\r\n"),
        sends(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"),
        sends(b"HTTP/1.1 204 No Content\r\n\r\n"),
        sends(b'HTTP/1.1 304 Not Modified\r\nETag: "a"\r\n\r\n'),
        response(b"cd", "206 Partial Content", "Content-Range: bytes 2-3/9\r\n"),
    ]
    reader, writer = await setup.connect()
    heads = []
    for method in ("HEAD", "HEAD", "DELETE", "GET", "GET"):
        writer.write(f"{method} /{setup.twin}/web HTTP/1.1\r\nHost: localhost\r\nRange: bytes=2-3\r\n\r\n".encode())
        heads.append(await reader.readuntil(b"\r\n\r\n"))
    assert [head[:12] for head in heads] == [b"HTTP/1.1 %d" % status for status in (200, 200, 204, 304, 206)]
    assert b"Content-Length: 5000000" in heads[0] and not any(b"Content-Length" in head for head in heads[1:4])
    assert b"Content-Range: bytes 2-3/9" in heads[4] and await reader.readexactly(2) == b"cd"
    assert b"Range: bytes=2-3" in setup.server.requests[4]


@pytest.mark.parametrize("size", [10, 600_000])
async def test_the_status_line_and_a_missing_content_type_are_kept(setup, size):
    await setup.start()
    setup.server.scripts = [response(bytes(size), "200 Stored")]
    reader, _ = await setup.connect("GET")
    head = await reader.readuntil(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200 Stored\r\n") and b"Content-Type:" not in head


async def test_an_optional_upgrade_is_ignored(setup):
    await setup.start()
    for method, body in (("GET", None), ("POST", b"form")):
        status, _, _ = await setup.fetch(method, data=body, headers={"Connection": "Upgrade", "Upgrade": "TLS/1.2"})
        assert status == 200
    assert b"Upgrade" not in setup.server.requests[0] and setup.server.requests[1].endswith(b"form")


async def test_a_form_has_the_origin_of_the_service(setup):
    await setup.start()
    host = f"web.{setup.twin}.localhost:{setup.port}"
    await setup.fetch(
        "POST", setup.root, headers={"Host": host, "Origin": f"http://{host}", "Referer": f"http://{host}/a"}
    )
    for line in (f"Origin: {setup.server.url}", f"Referer: {setup.server.url}/a"):
        assert f"\r\n{line}\r\n".encode() in setup.server.requests[0]


async def test_the_slash_after_the_command_is_the_one_after_the_base_url(setup):
    await setup.start()
    url = await setup.offer_http(f"{setup.server.url}/graphql")
    for end in ("", "?q", "/"):
        await setup.fetch(url=url + end)
    assert [request.split()[1] for request in setup.server.requests] == [b"/graphql", b"/graphql?q", b"/graphql/"]


async def test_a_malformed_request_is_told_the_cause(setup):
    await setup.start()
    for method, rest, words in [
        ("VERSION-CONTROL", "\r\n", b"a method that"),
        ("GET", "User-Agent: a\r\nUser-Agent: b\r\n\r\n", b"repeats a header"),
        ("GET", f"A: {'a' * 17_000}\r\n\r\n", b"longer than"),
    ]:
        reader, _ = await setup.connect(method, rest)
        assert words in await reader.read()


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


async def test_errors_are_marked_and_say_what_to_do(setup):
    await setup.start()

    async def not_http(request):
        return {"status": 200}

    raw = await setup.offer_raw(not_http)
    setup.server.scripts = [sends(b"nonsense\r\n\r\n", close=True)]
    for url, options, status, code, words in [
        (f"{setup.root}/{setup.twin}/other", {}, 403, "403", b"--allow"),
        (f"{setup.root}/nowhere/web", {}, 404, "103", b"rmb-peer peers"),
        (setup.root, {}, 404, "proxy", b"/SITE/COMMAND/PATH"),
        (setup.url, {"headers": {"Host": "other.test"}}, 403, "proxy", b"--token-file"),
        (setup.url, {"headers": {"Origin": "http://other.test"}}, 403, "proxy", b"address bar"),
        (setup.url, {"data": BytesIO(bytes(2**20 + 1)), "expect100": True}, 413, "proxy", b"--body-max"),
        (setup.url, {"data": BytesIO(bytes(2**20 + 1)), "chunked": True}, 413, "proxy", b"--body-max"),
        (setup.url, {"headers": {f"H{n}": "x" * 9000 for n in range(8)}}, 431, "proxy", b"headers"),
        (setup.url, {"headers": {"Connection": "Upgrade", "Upgrade": "h2c, websocket"}}, 400, "proxy", b"WebSocket"),
        (raw, {}, 502, "proxy", b"serve --http"),
        (setup.url, {}, 502, "502", b"invalid response"),
    ]:
        async with aiohttp.request("GET", url, **options) as got:
            assert (got.status, got.headers["X-Rmb-Error"]) == (status, code) and words in await got.read()
    assert len(setup.server.requests) == 1


async def test_a_silent_service_times_out(setup):
    await setup.start(timeout_s=1)
    status, headers, body = await setup.fetch(url=f"{setup.root}/{setup.twin}/raw")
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


@pytest.mark.skipif(shutil.which("nginx") is None, reason="no nginx here: apt-get install nginx")
async def test_webdav_renames_only_inside_the_base_url(setup, tmp_path):
    (tmp_path / "public").mkdir()
    (tmp_path / "public/a").write_text("draft")
    (tmp_path / "home").write_text("home")
    temporary = "".join(f"{kind}_temp_path tmp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    holder = setup.stack.enter_context(socket.socket())  # reserves the port, and does not listen
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    address = f"127.0.0.1:{holder.getsockname()[1]}"
    (tmp_path / "conf").write_text(
        "daemon off; master_process off; pid pid; error_log stderr; events {}"
        f"http {{ access_log off; {temporary} server {{ listen {address}; root .; dav_methods MOVE; }} }}"
    )
    nginx = await asyncio.create_subprocess_exec("nginx", "-p", tmp_path, "-c", "conf")
    setup.stack.push_async_callback(nginx.wait)
    setup.stack.callback(nginx.kill)
    await until((tmp_path / "pid").exists)
    await setup.start()
    url = await setup.offer_http(f"http://{address}/public")
    host = f"raw.{setup.twin}.localhost:{setup.port}"
    for source, headers, status in [
        (f"{url}/a", {"Destination": "/home"}, 204),
        (f"{url}/home", {"Destination": f"{url}/b"}, 204),
        (f"{setup.root}/b", {"Destination": f"http://{host}/c", "Host": host}, 204),
        (f"{url}/c", {"Destination": f"{url}/%2e%2e/home"}, 400),
        (f"{url}/c", {"Destination": f"http://{address}/home"}, 400),
        (f"{url}/c", {"Destination": "/d", "If": "</home"}, 400),
    ]:
        assert (await setup.fetch("MOVE", source, headers=headers))[0] == status, headers
        assert (tmp_path / "home").read_text() == "home"
    assert (tmp_path / "public/c").read_text() == "draft"


async def test_an_unreachable_redis_is_an_error_response():
    proxy = Proxy(f"redis://:secret@127.0.0.1:{CLOSED}", "127.0.0.1", 0, None, LIMITS)
    async with background(proxy.run(), proxy.stop):
        await proxy.listening.wait()
        async with aiohttp.request("GET", f"http://127.0.0.1:{proxy.port}/7/web") as got:
            text = await got.text()
    assert got.status == 502 and "--redis" in text and "secret" not in text


async def curl(*words):
    process = await asyncio.create_subprocess_exec("curl", "-qs", "--noproxy", "*", *words, stdout=-1)
    return (await process.communicate())[0], process.returncode


@pytest.mark.skipif(shutil.which("curl") is None, reason="no curl here: apt-get install curl")
async def test_the_command_with_curl_and_a_token(setup, tmp_path):
    (tmp_path / "token").write_text(TOKEN + "\n")
    flags = ("--listen", "0", "--token-file", str(tmp_path / "token"), "-r", setup.network.sites[0].store.url, "-dd")
    large = random.Random(1).randbytes(3_000_000)
    setup.server.scripts = [response(large)]
    async with running(Program("rmb_peer", "proxy", *flags)) as proxy:
        url = f"{(await proxy.event('listening'))['address']}/{setup.twin}/web/"
        assert b"401 Unauthorized" in (await curl("-i", url))[0]
        assert await curl("-u", f":{TOKEN}", url) == (large, 0)
        assert await curl("--http2", "-d", "form", "-H", f"X-Rmb-Token: {TOKEN}", "-u", "a:b", url) == (b"ok", 0)
        assert b"X-Rmb-Error: proxy" in (await curl("-i", "-H", f"X-Rmb-Token : {TOKEN}", url))[0]
    first, second = setup.server.requests
    assert b"Authorization" not in first and b"Authorization: Basic YTpi" in second and second.endswith(b"form")
    assert TOKEN not in repr((first, second, proxy.events)) and "Traceback" not in repr(proxy.events)
    assert await proxy.ended() == 0


@pytest.mark.skipif(not (shutil.which("curl") and shutil.which("openssl")), reason="apt-get install curl openssl")
async def test_the_token_commands_of_the_manual(setup, tmp_path):
    """The token is accepted, and does not follow a redirect to another host."""

    async def shell(line):
        process = await asyncio.create_subprocess_shell(f"export no_proxy='*'; {line}", cwd=tmp_path, stdout=-1)
        return (await process.communicate())[0]

    manual = (Path(__file__).parents[3] / "docs/guides/http.md").read_text()
    create, call = (re.search(rf"^{start}.*proxy\.token.*", manual, re.M)[0] for start in (r"\(umask", "curl"))
    await shell(create)
    await setup.start(read_token(tmp_path / "proxy.token"))
    async with scripted_http() as other:
        setup.server.scripts = [response(status="302 Found", headers=f"Location: http://localhost:{other.port}/\r\n")]
        assert await shell(call.replace("proxy.example.com:7000/lisbon/stock", setup.url) + " -sL") == b"ok"
    token = (tmp_path / "proxy.token").read_bytes().strip()
    assert [token in request for request in (*setup.server.requests, *other.requests)] == [False, False]


@needs_chromium
async def test_a_browser_keeps_sites_apart(setup, tmp_path):
    await setup.start()
    other = await setup.stack.enter_async_context(offered(setup.network.sites[0]))
    here, there = (f"http://web.{site.twin}.localhost:{setup.port}/" for site in reversed(setup.network.sites))
    there_by_path = f"{setup.root}/{setup.network.sites[0].twin}/web/"

    def page(cookie):
        headers = f"Content-Type: text/html\r\nSet-Cookie: {cookie}; Domain=localhost\r\n"
        return response(b'<link rel="icon" href="data:,"><script>document.title = "ran"</script>', headers=headers)

    setup.server.scripts = [response(status="302 Found", headers="Location: /home\r\n"), page("mine=1"), Events()]
    other.scripts = [page("theirs=1")] * 3  # the browser may also request an icon for the proxy's error page

    def visits():
        return [request for request in other.requests if not request.startswith(b"GET /favicon.ico ")]

    async with browser(tmp_path) as tab:
        await tab.open(there)
        await tab.do("Page.navigate", url=setup.url)
        await tab.until(f"location.href === '{here}home' && document.title === 'ran'")
        listen = "new Promise(done => new EventSource('/e').onmessage = e => { e.target.close(); done(e.data) })"
        assert await tab.run(listen) == "1"
        assert await tab.run("fetch('/form', {method: 'POST', body: 'x'}).then(r => r.text())") == "ok"
        assert b"Cookie: mine=1\r\n" in setup.server.requests[-1]

        await tab.run("document.cookie = 'planted=1; Domain=localhost'")
        for url in (there, there_by_path):
            assert await tab.run(f"fetch('{url}', {{credentials: 'include'}}).catch(() => 'blocked')") == "blocked"
            await tab.run(f"fetch('{url}', {{mode: 'no-cors', referrerPolicy: 'no-referrer'}})")
            await tab.run(f"fetch('{url}', {{mode: 'no-cors', method: 'POST'}})")
        await tab.run(f"location = '{there}link'")
        await tab.until("document.body?.innerText.includes('Another web page')")
        assert len(visits()) == 1

        await tab.open(there)
        assert b"Cookie: theirs=1\r\n" in visits()[1]


@needs_chromium
async def test_a_page_in_the_shared_origin_is_passive(setup, tmp_path):
    await setup.start(TOKEN)
    page = b'<p>text<img src="x"><script>document.title = "ran"</script>'
    headers = (("Content-Type", "text/html"), ("Set-Cookie", "a=1"))
    seen = []

    async def handler(request):
        seen.append(request.payload)
        return Payload(encode_response(HttpResponse(200, headers, page)), SCHEMA)

    service = Service(setup.network.sites[0].store.url)
    service.add("NoHostName", handler)
    async with background(service.serve(), service.stop), browser(tmp_path) as tab:
        url = f"http://me:{TOKEN}@127.0.0.1:{setup.port}/{setup.network.sites[0].twin}/NoHostName/"
        await tab.do("Page.navigate", url=url)
        await tab.until("document.readyState === 'complete' && document.body?.innerText === 'text'")
        assert await tab.run("[document.title, origin]") == ["", "null"]
        assert (await tab.do("Network.getCookies"))["cookies"] == []
    assert len(seen) == 1 and b"Authorization" not in seen[0]


async def test_an_offline_site_is_reported_before_the_timeout(setup):
    await setup.start()
    await setup.network.sites[1].gateway.stop()
    try:
        status, _, body = await setup.fetch()
        assert status == 502 and b"offline" in body, body
    finally:
        await setup.network.tidy()

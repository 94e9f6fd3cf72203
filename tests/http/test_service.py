"""`serve --http` between a real Redis and an HTTP server, for responses of one part."""

import asyncio
import base64
import gzip
import os
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from redis.asyncio import Redis

from rmb_peer.commands import serve
from rmb_peer.http import service as http_service
from rmb_peer.http.base_url import BaseUrl
from rmb_peer.http.messages import Headers, HttpRequest, HttpResponse, decode_response, encode_request
from rmb_peer.http.service import HttpService
from rmb_peer.protocol.tls_pins import pin_of_certificate
from rmb_peer.queues import keys
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.support.certificates import authority_pem, issue
from tests.support.ipv6 import hosts_without_ipv6 as hosts_without_ipv6
from tests.support.ipv6 import needs_ipv6
from tests.support.programs import Program, running
from tests.support.requests import answered, compact, entry
from tests.support.scripted_http import OK, ScriptedHttp, scripted_http, sends
from tests.support.waiting import NEVER_S, PATIENCE_S

CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


@pytest.fixture
async def server() -> AsyncIterator[ScriptedHttp]:
    async with scripted_http() as scripted:
        yield scripted


@asynccontextmanager
async def offered(
    redis_url: str, url: str, timeout_s: float = NEVER_S, workers: int = 1, host: str | None = None, **options: Any
) -> AsyncIterator[None]:
    service = HttpService(
        redis_url, "x", replace(BaseUrl.parse(url), host=host), workers=workers, timeout_s=timeout_s,
        whole_bytes_max=1000, lease_s=30, retries=0, **options,
    )  # fmt: skip
    task = asyncio.create_task(service.serve())
    try:
        yield
    finally:
        service.stop()
        await task


async def push(
    redis: Redis, method: str = "GET", target: str = "/", headers: Headers = (), body: bytes = b"", **fields: Any
) -> None:
    await redis.lpush("msgbus.x", compact(entry(encode_request(HttpRequest(method, target, headers, body)), **fields)))


async def fetch(redis: Redis, *request: Any, **fields: Any) -> HttpResponse:
    await push(redis, *request, **fields)
    answer = await answered(redis)
    assert answer["err"] is None
    assert not answer.get("more")
    return decode_response(base64.b64decode(answer["dat"]))


async def failure(redis: Redis, *request: Any) -> str:
    await push(redis, *request)
    return "{code} {message}".format_map((await answered(redis))["err"])


async def test_a_message_with_a_file_fails(redis_url: str, redis: Redis, server: ScriptedHttp) -> None:
    async with offered(redis_url, server.url):
        await push(redis, file={"path": os.devnull, "size": 0, "blake3": "0" * 64})
        error = (await answered(redis))["err"]
    assert (error["code"], "take no file" in error["message"]) == (415, True)
    assert not server.requests


@pytest.mark.parametrize("target", ["/a%2fb/%7E;x?b=%41+%2f&b=&&c=[|]%zz", "/?"])
async def test_the_request_arrives_unchanged(redis_url: str, redis: Redis, server: ScriptedHttp, target: str) -> None:
    forged = ("Host", "X-Rmb-Source", "x_rmb_source_name", "X-Forwarded-Host", "X-Original-URL", "Content-Length")
    headers = (("A", "1"), ("a", "2"), ("Connection", "X-Rmb-Source"), *((name, "1") for name in forged))
    async with offered(redis_url, server.url + "/api"):
        await fetch(redis, "POST", target, headers, b"\xff\r\n", src_name="lisbon")
    assert server.requests[0].split(b"\r\n") == [
        f"POST /api{target} HTTP/1.1".encode(), f"Host: 127.0.0.1:{server.port}".encode(), b"A: 1", b"A: 2",
        b"X-Rmb-Source: 7", b"X-Rmb-Source-Name: lisbon", b"Content-Length: 3", b"Connection: close", b"", b"\xff", b"",
    ]  # fmt: skip


async def test_the_response_arrives_unchanged(redis_url: str, redis: Redis, server: ScriptedHttp) -> None:
    body = gzip.compress(b"text")
    headers = (("Set-Cookie", "a=1"), ("Set-Cookie", "b=2"), ("Content-Encoding", "gzip"))
    head = "HTTP/1.1 418 X\r\nKeep-Alive: timeout=5\r\nTransfer-Encoding: chunked\r\n"
    head += "".join(f"{name}: {value}\r\n" for name, value in headers)
    server.scripts = [sends(f"{head}\r\n{len(body):x}\r\n".encode() + body + b"\r\n0\r\n\r\n")]
    server.scripts.append(sends(b"HTTP/1.1 200 OK\r\nContent-Length: 5000000\r\n\r\n"))
    async with offered(redis_url, f"http://localhost:{server.port}"):  # aiohttp keeps no cookies for an IP address
        assert await fetch(redis) == HttpResponse(418, headers, body)
        assert await fetch(redis, "HEAD") == HttpResponse(200, (("Content-Length", "5000000"),))
    assert b"cookie" not in server.requests[1].lower()


async def test_no_other_server_is_reached(
    redis_url: str, redis: Redis, server: ScriptedHttp, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with scripted_http() as other:
        monkeypatch.setenv("http_proxy", other.url)
        monkeypatch.setenv("no_proxy", "")
        server.scripts = [sends(f"HTTP/1.1 302 X\r\nLocation: {other.url}/\r\nContent-Length: 0\r\n\r\n".encode())]
        async with offered(redis_url, server.url):
            assert (await fetch(redis)).headers[0] == ("Location", other.url + "/")
            for target in (other.url, other.url.removeprefix("http:"), f"@127.0.0.1:{other.port}/", "/%2e%2e/"):
                assert (await failure(redis, "GET", target)).startswith("400 invalid HTTP request")
        assert (len(server.requests), other.connections) == (1, [])


@pytest.mark.parametrize(
    ("response", "error"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nshort", "502 the response of the HTTP service is incomplete"),
        (CHUNKED + b"2\r\nok\r\n", "502 the response of the HTTP service is incomplete"),
        (CHUNKED + b"2\r\nok\r\nnonsense\r\n", "502"),
        (b"SSH-2.0\r\n\r\n", "502 the HTTP service sent an invalid response"),
        (b"HTTP/1.1 101 X\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n", "502 the HTTP service switched"),
        (b"HTTP/1.1 200 OK\r\n\r\n" + b"x" * 1001, "502 the request has run, but its response was dropped"),
        (b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n" + CHUNKED[17:], "502 the request has run, but"),
        (CHUNKED.replace(b"chunked", b"gzip, chunked") + b"0\r\n\r\n", "502 the request has run, but"),
        (OK.replace(b"\r\n", b"\r\n" + b"A: b\r\n" * 120, 1), "502 the request has run, but"),
    ],
    ids=["short", "no-last-chunk", "bad-chunk", "not-http", "upgrade", "large", "events", "coding", "headers"],
)
async def test_a_bad_response_is_an_error(
    redis_url: str, redis: Redis, server: ScriptedHttp, response: bytes, error: str
) -> None:
    server.scripts = [sends(response, close=True)]
    async with offered(redis_url, server.url):
        assert (await failure(redis)).startswith(error)
        assert (await fetch(redis)).body == b"ok"


async def test_a_silent_or_stopped_server_is_an_error(redis_url: str, redis: Redis) -> None:
    async with scripted_http() as server, offered(redis_url, server.url, timeout_s=0.1):
        server.scripts = [sends(b"")]
        assert (await failure(redis)).startswith("504")
    async with offered(redis_url, server.url):
        assert (await failure(redis)).startswith("502 the HTTP service is not reachable (Connection refused)")


async def test_an_untrusted_certificate_is_an_error(redis_url: str, redis: Redis, tmp_path: Path) -> None:
    (tmp_path / "both.pem").write_bytes(issue(1).certificate + issue(1).key)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "both.pem")
    async with scripted_http(tls) as server, offered(redis_url, f"https://127.0.0.1:{server.port}"):
        assert (await failure(redis)).startswith("502 the certificate of the HTTP service is not trusted")


async def test_a_certificate_for_another_name_is_told_apart(
    redis_url: str, redis: Redis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*issue(1).write(tmp_path))
    trusting = ssl.create_default_context(cadata=authority_pem().decode())
    monkeypatch.setattr(http_service, "pinned_context", lambda *_: trusting)  # aiohttp reads SSL_CERT_FILE on import
    async with (
        scripted_http(tls) as server,
        offered(redis_url, f"https://127.0.0.1:{server.port}", host="other.test", pins=["any"]),
    ):
        assert "is for another name" in await failure(redis)


async def test_a_pinned_key_replaces_the_ca(redis_url: str, redis: Redis, tmp_path: Path) -> None:
    right, wrong = (pin_of_certificate(ssl.PEM_cert_to_DER_cert(issue(n).certificate.decode())) for n in (1, 2))
    tls, names = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), []
    tls.load_cert_chain(*issue(1).write(tmp_path))
    tls.sni_callback = lambda _, name, __: names.append(name)
    async with scripted_http(tls) as server:
        url = f"https://127.0.0.1:{server.port}"
        async with offered(redis_url, url, pins=[wrong]):
            assert f"not the one in --pin (it has {right})" in await failure(redis)
        assert server.requests == []
        async with offered(redis_url, url, pins=[wrong, right], host="device.test:8443"):
            assert (await fetch(redis)).body == b"ok"
    assert names[-1] == "device.test" and b"\r\nHost: device.test:8443\r\n" in server.requests[0]


async def test_a_service_on_a_unix_socket(redis_url: str, redis: Redis, server: ScriptedHttp, tmp_path: Path) -> None:
    async with offered(redis_url, "http://wiki.test", unix_socket=tmp_path / "s"):
        assert "not reachable (No such file or directory)" in await failure(redis)
        with closing(await asyncio.start_unix_server(server.accept, tmp_path / "s")):
            assert (await fetch(redis)).body == b"ok"
    assert b"\r\nHost: wiki.test\r\n" in server.requests[0]


def redirect(status: int, location: str) -> Any:
    return sends(f"HTTP/1.1 {status} X\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n".encode())


async def test_the_base_url_itself_is_reached(redis_url: str, redis: Redis, server: ScriptedHttp) -> None:
    """A 302 to a POST may follow its run, so that request is not repeated."""
    server.scripts = [redirect(302, "/api?q"), redirect(307, f"{server.url}/api?q")]
    async with offered(redis_url, server.url + "/api"):
        assert [(await fetch(redis, "POST", "/?q", (), b"body")).status for _ in range(2)] == [302, 200]
    assert [request.split()[1] for request in server.requests] == [b"/api/?q", b"/api/?q", b"/api?q"]
    assert server.requests[2].endswith(b"body")


async def test_a_redirect_outside_the_base_url_is_an_error(redis_url: str, redis: Redis, server: ScriptedHttp) -> None:
    server.scripts = [redirect(307, "/v2/orders"), redirect(201, "/v2/orders/1")]
    async with offered(redis_url, server.url + "/api"):
        assert "redirects to a path outside the base URL" in await failure(redis, "POST", "/orders")
        assert await fetch(redis, "POST", "/orders") == HttpResponse(201, (("Content-Length", "0"),))


async def test_a_dropped_connection_repeats_only_idempotent_requests(
    redis_url: str, redis: Redis, server: ScriptedHttp
) -> None:
    async with offered(redis_url, server.url):
        await fetch(redis)
        server.scripts = [sends(b"", close=True)]
        assert (await fetch(redis, "PUT", "/", (), b"body")).body == b"ok"
        server.scripts = [sends(b"", close=True)]
        assert "it may have run the request" in await failure(redis, "POST", "/", (), b"body")
    assert [request.split()[0] for request in server.requests] == [b"GET", b"PUT", b"PUT", b"POST"]
    assert server.requests[1] == server.requests[2]


async def test_twins_share_no_connection_and_an_anonymous_login_is_not_reused(
    redis_url: str, redis: Redis, server: ScriptedHttp, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http_service, "IDLE_CONNECTION_S", 60)
    login, counts = (("Authorization", "Negotiate YQ=="),), []
    async with offered(redis_url, server.url):
        for source, headers in (("7", ()), ("7", ()), ("8", ()), ("7", login), ("7", login), ("7", ())):
            await fetch(redis, "GET", "/", headers, src=source)
            counts.append(len(server.connections))
    assert counts == [1, 1, 2, 3, 4, 4]


async def test_one_twin_may_use_all_workers_and_blocks_no_other(
    redis_url: str, redis: Redis, server: ScriptedHttp
) -> None:
    """Its further requests wait in the list, and are more than one step of the search reads."""
    workers, waiting, arrived, release = 4, 260, asyncio.Semaphore(0), asyncio.Event()

    async def hold(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        arrived.release()
        await release.wait()
        writer.write(OK)

    server.scripts = [hold] * workers
    request = encode_request(HttpRequest("POST", "/"))
    await redis.lpush(
        "msgbus.x", *(compact(entry(request, ref=f"u{n}", src=f"7:s{n}")) for n in range(workers + waiting))
    )
    async with offered(redis_url, server.url, workers=workers):
        try:
            for _ in range(workers):
                await asyncio.wait_for(arrived.acquire(), PATIENCE_S)
            for _ in range(2):
                await push(redis, src="77")
                assert (await answered(redis, PATIENCE_S))["dst"] == "77"
            assert (len(server.requests), await redis.llen("msgbus.x")) == (workers + 2, waiting)
            await redis.ltrim("msgbus.x", 0, 1)
        finally:
            release.set()
        assert [(await answered(redis))["err"] for _ in range(workers + 2)] == [None] * (workers + 2)


@pytest.mark.slow
async def test_a_crash_does_not_repeat_a_request(redis_url: str, redis: Redis, server: ScriptedHttp) -> None:
    """The password of the URL reaches the server in place of the caller's, and is not logged."""
    arrived = asyncio.Event()

    async def hold(*_: object) -> None:
        arrived.set()

    server.scripts = [hold]
    url = server.url.replace("//", "//u:secret@")
    program = Program("rmb_peer", "serve", "x", "--http", url, "-r", redis_url, "--debug")
    async with running(program):
        await push(redis, "POST", "/", (("authorization", "Bearer other"),))
        await asyncio.wait_for(arrived.wait(), PATIENCE_S)
        await program.kill()
        await redis.delete(*await redis.keys(keys.ALIVE_PREFIX + "*"))  # a short lease could expire too early
        logged = str(program.events)
        await program.start()
        assert (await answered(redis))["err"]["code"] == 502
    (request,) = server.requests
    assert b"Authorization: Basic dTpzZWNyZXQ=" in request
    assert b"Bearer" not in request
    assert server.url in logged
    assert "secret" not in logged
    assert "dTpz" not in logged


@pytest.mark.parametrize(
    "words",
    [
        ["http://u:secret@h?"],
        ["http://u:secret@h", "--", "cat"],
        ["http://u:secret@h", "--pin", f"sha256/{'A' * 43}="],
        ["https://u:secret@h", "--unix-socket", "s"],
        ["http://u:secret@h", "--host", "a/b"],
    ],
)
def test_wrong_usage_does_not_show_the_password(words: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        serve.main(["x", "--http", *words])
    assert "secret" not in capsys.readouterr().err


@pytest.mark.slow
async def test_the_root_can_be_the_base_url_itself(redis_url: str, redis: Redis, server: ScriptedHttp) -> None:
    flags = ("--http", server.url + "/graphql", "--no-trailing-slash", "-r", redis_url)
    async with running(Program("rmb_peer", "serve", "x", *flags)):
        for target in ("/", "/?q", "/a/"):
            await fetch(redis, "POST", target)
    assert [request.split()[1] for request in server.requests] == [b"/graphql", b"/graphql?q", b"/graphql/a/"]


@pytest.mark.parametrize(("flags", "expected"), [([], (60, False)), (["--timeout", "60"], (60, True))])
def test_only_a_given_timeout_limits_the_pauses_of_streams(flags: list[str], expected: tuple[int, bool]) -> None:
    arguments, _ = serve.parse_arguments(["x", "--http", "http://h", *flags])
    assert (arguments.timeout, arguments.limits_pauses) == expected


@needs_ipv6
@pytest.mark.usefixtures("hosts_without_ipv6")
async def test_localhost_includes_ipv6(redis: Redis, redis_url: str) -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")

    with closing(await asyncio.start_server(respond, "::1", 0)) as server:
        async with offered(redis_url, f"http://localhost:{server.sockets[0].getsockname()[1]}"):
            assert (await fetch(redis)).status == 204


@pytest.mark.parametrize(
    ("body", "is_closed"),
    [
        (b'{"text": "one line", "path": "/a"}', False),
        (b"a=1&b=2", False),
        (b"GET /admin HTTP/1.1\r\nX-Rmb-Source: 99\r\n\r\n", True),
        (b"GET admin\n", True),
        (b"DELETE /admin?", True),
        (b"DELETE admin http/1.1 ", True),
        (b"TRA", True),
        pytest.param(b"=" * 100_000, True, id="large"),
    ],
)
async def test_a_body_that_could_run_as_a_request_ends_its_connection(
    redis_url: str, redis: Redis, server: ScriptedHttp, monkeypatch: pytest.MonkeyPatch, body: bytes, is_closed: bool
) -> None:
    monkeypatch.setattr(http_service, "IDLE_CONNECTION_S", 60)
    async with offered(redis_url, server.url):
        await fetch(redis, "POST", "/", (), body)
        await fetch(redis)
    assert (b"\r\nConnection: close\r\n" in server.requests[0]) is is_closed
    assert len(server.connections) == 1 + is_closed


async def test_a_login_keeps_its_connection_after_a_body_only_if_the_service_asks_for_logins(
    redis_url: str, redis: Redis, server: ScriptedHttp
) -> None:
    server.scripts = [sends(b"HTTP/1.1 401 X\r\nWWW-Authenticate: Basic, NTLM\r\nContent-Length: 0\r\n\r\n")]
    request = HttpRequest("POST", "/", (("Authorization", "NTLM YQ=="),), b"a\nb", client="c")
    async with offered(redis_url, server.url):
        for _ in range(3):
            await redis.lpush("msgbus.x", entry(encode_request(request)))
            await answered(redis)
    assert [b"Connection: close" in request for request in server.requests] == [True, False, False]
    assert len(server.connections) == 2

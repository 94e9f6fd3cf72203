"""Requests and responses pass through the proxy and `serve --http` as they were sent."""

import gzip

import pytest

from tests.http.proxy.proxied import response
from tests.http.proxy.proxied import setup as setup
from tests.support.scripted_http import sends
from tests.support.shared_network import shared_network
from tests.support.slow_redis import slow_redis_is_no_outage as slow_redis_is_no_outage

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network((), ("--allow", "*:web", "--allow", "*:raw"))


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

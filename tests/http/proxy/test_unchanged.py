"""Requests and responses pass through the proxy and `serve --http` as they were sent."""

import asyncio
import gzip

import pytest

from tests.http.proxy.proxied import response
from tests.http.proxy.proxied import setup as setup
from tests.support.scripted_http import OK, sends
from tests.support.shared_network import shared_network
from tests.support.slow_redis import slow_redis_is_no_outage as slow_redis_is_no_outage
from tests.support.waiting import PATIENCE_S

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
        ("\x16\x03\x01", "\r\n", b"uses TLS"),
        ("GET", "Connection: close\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", b"Transfer-Encoding other"),
        ("GET", f"A: {'a' * 17_000}\r\n\r\n", b"longer than"),
    ]:
        reader, _ = await setup.connect(method, rest)
        assert words in await reader.read()


async def test_uncommon_methods_and_a_repeated_user_agent_arrive(setup):
    await setup.start()
    for method in ("LIST", "BAN", "VERSION-CONTROL"):
        reader, _ = await setup.connect(method, "User-Agent: a\r\nuser-agent: b\r\n\r\n")
        assert (await reader.readline()).startswith(b"HTTP/1.1 200")
        assert setup.server.requests[-1].startswith(f"{method} / ".encode())
        assert b"\r\nUser-Agent: a\r\nUser-Agent: b\r\n" in setup.server.requests[-1]


async def test_a_url_that_is_not_ascii_is_percent_encoded(setup):
    await setup.start()
    reader, writer = await setup.connect()
    writer.write(b"GET /%d/web/\xc3\xbc?q=\xc3\xbc\xfc%%41 HTTP/1.1\r\nHost: localhost\r\n\r\n" % setup.twin)
    assert (await reader.readline()).startswith(b"HTTP/1.1 200")
    assert setup.server.requests[0].startswith(b"GET /%C3%BC?q=%C3%BC%FC%41 ")


@pytest.mark.parametrize("size", [10, 600_000])
async def test_header_values_keep_their_bytes(setup, size):
    await setup.start()
    values = b"A: \xfc\xa0\r\nA: \xc3\xbc\r\nA: \xc3\xbc\xfc\r\n"
    head = b"HTTP/1.1 200 Gr\xc3\xbcn\r\n%sSet-Cookie: a=\xe9; Path=/\r\nContent-Length: %d\r\n\r\n" % (values, size)
    setup.server.scripts = [sends(head + bytes(size))]
    reader, writer = await setup.connect("GET", "")
    writer.write(values + b"Destination: /\xfc\r\n\r\n")
    received = await reader.readuntil(b"\r\n\r\n")
    assert received.startswith(b"HTTP/1.1 200 Gr\xc3\xbcn\r\n" + values + b"Set-Cookie: a=\xe9; Path=/%d/" % setup.twin)
    assert values in setup.server.requests[0] and b"/\xfc\r\n" in setup.server.requests[0]


@pytest.mark.parametrize("version", ["1.0", "1.1"])
async def test_a_client_that_half_closes_gets_its_response(setup, version):
    await setup.start()
    reader, writer = await setup.connect("POST", "Content-Length: 4\r\n\r\nform", version)
    writer.write_eof()
    received = await reader.read()
    assert received.startswith(f"HTTP/{version} 200 OK\r\n".encode()) and received.endswith(b"\r\n\r\nok")


async def test_a_half_close_ends_pipelined_requests_and_cancels_an_incomplete_one(setup):
    await setup.start()
    reader, writer = await setup.connect("GET", "\r\nGET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
    writer.write_eof()
    received = await reader.read()
    assert received.startswith(b"HTTP/1.1 200 ") and b"\r\n\r\nokHTTP/1.1 404 " in received
    reader, writer = await setup.connect("POST", "Content-Length: 4\r\n\r\nfo")
    writer.write_eof()
    assert await reader.read() == b"" and len(setup.server.requests) == 1


@pytest.mark.ci_rows("304")
@pytest.mark.parametrize(
    ("method", "sent", "status", "body"),
    [
        ("GET", b"HTTP/1.1 204 No Content\r\nContent-Length: 5\r\n\r\nstray", 204, b""),
        ("GET", b"HTTP/1.1 304 Not Modified\r\n\r\nstray\r\n", 304, b""),
        ("HEAD", OK, 200, b""),
        ("GET", b"HTTP/1.1 103 Early Hints\r\n\r\n" + OK + b"stray", 200, b"ok"),
        ("GET", b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\nstray", 200, b"ok"),
    ],
    ids=["204", "304", "head", "length", "chunked"],
)
async def test_bytes_after_a_response_only_close_its_connection(setup, caplog, method, sent, status, body):
    await setup.start()
    setup.server.scripts = [sends(sent)]
    assert (await setup.fetch(method))[::2] == (status, body)
    await asyncio.wait_for(setup.server.connections[0], PATIENCE_S)
    assert (await setup.fetch("POST"))[::2] == (200, b"ok")
    assert "bytes after the end of a response" in caplog.text

"""Small bodies that arrive slowly are passed on as they arrive."""

import asyncio
import socket
from io import BytesIO

import pytest

from rmb_peer.http.messages import SCHEMA, HttpResponse, encode_response
from rmb_peer.sdk.errors import ServiceError
from rmb_peer.sdk.payloads import Payload
from tests.http.proxy.proxied import setup as setup
from tests.http.proxy.test_connected import DATA, carried, raw, start
from tests.support.shared_network import shared_network
from tests.support.steady_clock import steady_clock
from tests.support.waiting import PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network((), ())

CHUNKED = "Transfer-Encoding: chunked\r\n\r\n"
TWO_BYTES = "Content-Length: 2\r\n\r\n"


@pytest.fixture(autouse=True)
def short_moment(monkeypatch):
    monkeypatch.setattr("rmb_peer.http.proxy.exchange.COLLECT_S", 0.05)


async def arrives(reader, data):
    return await asyncio.wait_for(reader.readuntil(data), PATIENCE_S)


async def accepting(setup):
    """Return the URL of a server, and a queue of its connections."""
    accepted = asyncio.Queue()

    def accept(reader, writer):
        setup.stack.callback(writer.close)
        accepted.put_nowait((reader, writer))

    server = await asyncio.start_server(accept, "127.0.0.1", 0)
    setup.stack.callback(server.close)
    return f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", accepted


@pytest.mark.parametrize("in_messages", [False, True])
async def test_a_small_response_is_passed_on_before_it_is_complete(setup, in_messages):
    url, accepted = await accepting(setup)
    await start(setup, url, workers_limit_load=in_messages)
    client, _ = await raw(setup, "GET", "\r\n")
    request, service = await accepted.get()
    await arrives(request, b"\r\n\r\n")
    for part in (b"HTTP/1.1 200 OK\r\n" + TWO_BYTES.encode(), b"a", b"b"):
        service.write(part)
        await arrives(client, part[-4:])


@pytest.mark.parametrize(
    ("head", "parts"),
    [(TWO_BYTES + "<", [b">"]), (CHUNKED + "1\r\n<\r\n", [b"1\r\n>\r\n", b"0\r\n\r\n"])],
    ids=["length", "chunked"],
)
async def test_a_slow_upload_and_its_response_flow_together(setup, head, parts):
    url, accepted = await accepting(setup)
    await start(setup, url, proxy={"client_timeout_s": 2 if head.startswith(CHUNKED) else PATIENCE_S})
    setup.connections._idle_s = PATIENCE_S
    response, client = await raw(setup, "POST", head)
    request, service = await asyncio.wait_for(accepted.get(), PATIENCE_S)
    await arrives(request, head.encode()[-4:])
    service.write(b"HTTP/1.1 200 OK\r\n" + CHUNKED.encode())
    for part in parts:
        service.write(b"4\r\nnext\r\n")
        await arrives(response, b"next")
        client.write(part)
        await arrives(request, part)


async def test_a_chunked_upload_within_the_timeout_gets_a_length(setup):
    """WSGI servers take a chunked body for an empty one."""
    await start(setup)
    response, client = await raw(setup, "PUT", CHUNKED + "1\r\na\r\n")
    await asyncio.sleep(0.5)  # the client's pace
    client.write(b"1\r\nb\r\n0\r\n\r\n")
    await arrives(response, b" 200 ")
    (request,) = setup.server.requests
    assert b"Content-Length: 2\r\n" in request and request.endswith(b"\r\n\r\nab")


@pytest.mark.parametrize("path", ["/x", "/"])
@steady_clock()
async def test_only_the_pauses_of_an_upload_are_limited(setup, path):
    await start(setup, proxy={"client_timeout_s": 2})
    setup.connections._idle_s = 60
    (steady, writer), (stalled, other) = await setup.connect(), await setup.connect()
    for one in (writer, other):
        one.write(f"PUT /{setup.twin}/app{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 30\r\n\r\n".encode())
    for _ in range(30):
        writer.write(b"x")
        await asyncio.sleep(0.1)  # the client's pace
    assert [(await arrives(one, b"\r\n")).split()[1] for one in (steady, stalled)] == [b"200", b"408"]
    assert [request[-30:] for request in setup.server.requests] == [b"x" * 30]


@pytest.mark.parametrize(
    "options",
    [{"workers_limit_load": True}, {"retries": 1}, {"connections_max": 0}, {"proxy": {"connections": 0}}],
    ids=str,
)
@steady_clock()
async def test_a_slow_upload_is_collected_if_it_gets_no_connection(setup, options):
    await start(setup, **options | {"proxy": {"client_timeout_s": 2} | options.get("proxy", {})})
    setup.connections._idle_s = 60
    heads = (TWO_BYTES, "Content-Length: 9999\r\n\r\n")
    (slow, writer), (trickling, other) = [await raw(setup, "PUT", head) for head in heads]
    status = asyncio.create_task(arrives(trickling, b"\r\n"))
    await asyncio.sleep(0.3)  # the client's pace
    writer.write(b"ab")
    while not (await asyncio.wait([status], timeout=0.1))[0]:
        other.write(b"x")
    assert [(await arrives(slow, b"\r\n")).split()[1], status.result().split()[1]] == [b"200", b"408"]
    assert [request[-6:] for request in setup.server.requests] == [b"\r\n\r\nab"] and not carried(setup, "received")


async def test_an_earlier_service_is_asked_once_and_gets_slow_uploads_whole(setup):
    await setup.start()
    bodies = []

    async def earlier(request):
        bodies.append(request.payload[-2:] if request.schema == SCHEMA else None)
        if request.schema != SCHEMA:
            raise ServiceError(500, "unknown schema")
        return Payload(encode_response(HttpResponse(200)), SCHEMA)

    async def slowly():
        yield b"a"
        await until(lambda: bodies)
        await asyncio.sleep(0.2)  # the client's pace
        yield b"b"

    url = await setup.offer_raw(earlier) + "/x"
    headers = {"Content-Length": "2"}
    assert [(await setup.fetch("PUT", url, data=slowly(), headers=headers))[0] for _ in range(2)] == [200, 200]
    assert bodies == [None, b"ab", b"ab"]


@pytest.mark.parametrize("body", [b"small", DATA], ids=["message", "connection"])
async def test_a_refused_request_is_not_said_to_have_run(setup, body):
    unused = setup.stack.enter_context(socket.socket())
    unused.bind(("127.0.0.1", 0))
    await start(setup, f"http://127.0.0.1:{unused.getsockname()[1]}")
    status, headers, text = await setup.fetch("POST", data=BytesIO(body))
    assert status == 502 and b"refused" in text and b"may have run" not in text and "X-Should-Retry" not in headers


async def test_an_upload_whose_connection_is_not_opened_is_not_said_to_have_run(setup):
    await start(setup, proxy={"timeout_s": 0.2})
    status, headers, text = await setup.fetch("POST", f"{setup.root}/{setup.twin}/absent/x", data=BytesIO(DATA))
    assert status == 504 and b"may have run" not in text and "X-Should-Retry" not in headers


@pytest.mark.release
async def test_a_request_that_is_refused_when_it_is_repeated_may_have_run(setup):
    async def respond_once(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        await reader.readuntil(b"\r\n\r\n")
        server.close()
        writer.close()

    server = await asyncio.start_server(respond_once, "127.0.0.1", 0)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("rmb_peer.http.service.IDLE_CONNECTION_S", PATIENCE_S)
        await start(setup, f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
    assert (await setup.fetch())[0] == 204
    status, headers, text = await setup.fetch("DELETE")
    assert (status, headers["X-Should-Retry"]) == (502, "false") and b"not sent" not in text

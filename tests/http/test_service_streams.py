"""Streamed responses of `serve --http`, through two gateways and a relay."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

import pytest
import pytest_asyncio

from rmb_peer.http import service
from rmb_peer.http.base_url import BaseUrl
from rmb_peer.http.messages import HttpRequest, decode_response, encode_request
from rmb_peer.sdk import Client, RemoteError
from tests.sdk.test_service import serving
from tests.support.programs import Network, Program, network, running
from tests.support.scripted_http import Script, ScriptedHttp, scripted_http, sends
from tests.support.waiting import NEVER_S, PATIENCE_S

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n"
EVENTS = CHUNKED + b"Content-Type: text/event-stream\r\n\r\n"
GET = encode_request(HttpRequest("GET", "/"))


class Setup:
    """A caller at one site, and `serve --http` with two workers at the other."""

    def __init__(self, sites: Network, server: ScriptedHttp, client: Client) -> None:
        self.server, self.client = server, client
        self.twin, self.far_url = sites.sites[1].twin, sites.sites[1].store.url

    def stream(self, script: Script, command: str = "web", timeout_s: float = NEVER_S) -> Any:
        self.server.scripts = [script]
        return aclosing(self.client.stream(self.twin, command, GET, timeout_s=timeout_s))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def setup(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Setup]:
    async with network(tmp_path_factory.mktemp("http"), (), ()) as sites, scripted_http() as server:
        near, far = (site.store.url for site in sites.sites)
        serve = Program(
            "rmb_peer", "serve", "web", "--http", server.url, "--workers", "2", "--timeout", str(NEVER_S), "-r", far
        )
        async with running(serve), Client(near) as client:
            yield Setup(sites, server, client)


def until_closed(response: bytes, arrived: asyncio.Event, closed: asyncio.Event) -> Script:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(response)
        arrived.set()
        try:
            await reader.read()
        finally:
            closed.set()

    return script


@pytest.mark.parametrize(
    "response", [b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", CHUNKED + b"\r\n2\r\nok\r\n0\r\n\r\n"]
)
async def test_a_small_response_is_one_part(setup: Setup, response: bytes) -> None:
    async with setup.stream(sends(response)) as parts:
        assert [(decode_response(part.payload).body, part.more) async for part in parts] == [(b"ok", False)]


async def test_a_paused_reader_pauses_the_server(setup: Setup) -> None:
    block, blocks, stalled = random.Random(1).randbytes(2**20), 48, asyncio.Event()

    async def script(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(f"HTTP/1.1 200 OK\r\nContent-Length: {blocks * len(block)}\r\n\r\n".encode())
        for _block in range(blocks):
            writer.write(block)
            timer = asyncio.get_running_loop().call_later(1, stalled.set)
            await writer.drain()
            timer.cancel()

    async with setup.stream(script) as parts:
        first = decode_response((await anext(parts)).payload).body
        await asyncio.wait_for(stalled.wait(), PATIENCE_S)
        intact = first + b"".join([part.payload async for part in parts]) == block * blocks
    assert intact


async def test_a_truncated_stream_ends_with_an_error(setup: Setup) -> None:
    writers: list[asyncio.StreamWriter] = []

    async def script(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(CHUNKED + b"\r\n2\r\nok\r\n")
        writers.append(writer)

    async with setup.stream(script) as parts:
        assert (await anext(parts)).more
        writers[0].close()
        with pytest.raises(RemoteError, match="incomplete") as caught:
            _ = [part async for part in parts]
    assert caught.value.code == 502


async def test_a_quiet_event_stream_stays_open_until_its_reader_leaves(
    setup: Setup, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The interval of the empty parts is checked and then shortened, so that the caller's timeout can be long."""
    closed, intervals_s, read_for = asyncio.Event(), list[float](), service._read_for

    async def read_briefly(content: Any, timeout_s: float) -> bytes:
        intervals_s.append(timeout_s)
        return await read_for(content, 0.05)

    monkeypatch.setattr(service, "_read_for", read_briefly)
    events = service.HttpService(
        setup.far_url, "events", BaseUrl.parse(setup.server.url), workers=2, timeout_s=NEVER_S, whole_bytes_max=1000,
        lease_s=30, retries=0,
    )  # fmt: skip
    script = until_closed(EVENTS + b"6\r\ndata:\n\r\n", asyncio.Event(), closed)
    async with serving(events):
        async with setup.stream(script, "events", timeout_s=NEVER_S // 2) as parts:
            assert decode_response((await anext(parts)).payload).status == 200
            assert [(await anext(parts)).payload for _ in range(3)] == [b"data:\n", b"", b""]
            assert not closed.is_set()
        await asyncio.wait_for(closed.wait(), PATIENCE_S)
    assert max(intervals_s) < NEVER_S // 2 * 3 / 8  # about a third of the timeout


async def test_a_post_that_has_run_gets_its_events(setup: Setup) -> None:
    """One twin's event streams may occupy all workers, and a further request waits for one."""
    post = encode_request(HttpRequest("POST", "/"))
    setup.server.scripts, before = [sends(EVENTS)] * 3, len(setup.server.requests)
    first, second, third = (setup.client.stream(setup.twin, "web", post) for _ in range(3))
    async with first, second, third:
        assert (await anext(first)).more and (await anext(second)).more
        waiting = asyncio.ensure_future(anext(third))
        await first.aclose()
        assert (await waiting).more
    assert len(setup.server.requests) == before + 3


@pytest.mark.release
async def test_cancelling_before_the_response_closes_the_connection(setup: Setup) -> None:
    arrived, closed = asyncio.Event(), asyncio.Event()
    async with setup.stream(until_closed(b"", arrived, closed)) as parts:
        reading = asyncio.ensure_future(anext(parts))
        await asyncio.wait_for(arrived.wait(), PATIENCE_S)
        reading.cancel()
        await asyncio.wait([reading])
    await asyncio.wait_for(closed.wait(), PATIENCE_S)

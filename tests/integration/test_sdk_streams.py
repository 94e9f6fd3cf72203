"""Streams of the SDK and the shell commands through a real relay and two gateways."""

import asyncio
import hashlib
import random
import sys
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from rmb_peer.queues import keys
from rmb_peer.sdk import CallError, Client, Request, Service
from tests.integration.test_sdk import EXAMPLES, example, run
from tests.sdk.test_service import serving
from tests.support.processes import background, run_peer, start_peer
from tests.support.programs import Network
from tests.support.shared_network import shared_network, tidy_network

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network((), ())
net = tidy_network()


@pytest.mark.release
async def test_the_example(net: Network) -> None:
    a, b = net.sites
    program = (sys.executable, str(EXAMPLES / "sdk_stream.py"))
    async with example(*program, "serve", RMB_REDIS=b.store.url):
        ended = await run(*program, "call", str(b.twin), "3", RMB_REDIS=a.store.url)
    assert (ended.code, ended.out, ended.err) == (0, b"3\n2\n1\n", "")


async def test_a_file_is_piped(net: Network, tmp_path: Path) -> None:
    a, b = net.sites
    (tmp_path / "file").write_bytes(data := random.Random(1).randbytes(3 * 2**20))
    server = await start_peer("serve", "file", "--stream", "-r", b.store.url, "--", "cat", str(tmp_path / "file"))
    async with background(server):
        ended = await run_peer("call", str(b.twin), "file", "--stream", "-r", a.store.url)
    assert (ended.code, ended.err) == (0, "")
    assert hashlib.sha256(ended.out).digest() == hashlib.sha256(data).digest()


async def test_concurrent_streams_arrive_in_order_and_leaving_closes_the_generator(net: Network) -> None:
    a, b = net.sites
    service, closed = Service(b.store.url), asyncio.Event()

    @service.command("count", concurrency=8)
    def count(request: Request) -> Iterator[int]:
        yield from range(request.json(), request.json() + 30)

    @service.command("endless")
    async def endless(request: Request) -> AsyncIterator[bytes]:
        try:
            while True:
                yield bytes(1000)
        finally:
            await asyncio.sleep(0.6)  # longer than the worker takes to notice the cancellation a second way
            closed.set()

    async def read(start: int) -> list[int]:
        return [part.json() async for part in client.stream(b.twin, "count", start)]

    async with serving(service), Client(a.store.url) as client:
        assert await asyncio.gather(*map(read, range(12))) == [list(range(n, n + 30)) for n in range(12)]
        async for _ in client.stream(b.twin, "endless"):
            break
        await asyncio.wait_for(closed.wait(), 30)


@pytest.mark.release
async def test_the_output_of_two_runs_is_not_joined(net: Network, tmp_path: Path) -> None:
    """The first worker is killed after one part; the second run begins with other output."""
    a, b = net.sites
    script = f"if mkdir {tmp_path}/ran; then echo first; exec sleep 600; else echo second; fi"
    serve, program = ("serve", "crash", "--stream", "-r", b.store.url), ("--", "sh", "-c", script)
    async with background(await start_peer(*serve, *program)) as first, Client(a.store.url) as client:
        stream = client.stream(b.twin, "crash")
        assert (await anext(stream)).payload == b"first\n"
        first.kill()
        await first.wait()
        await b.redis.delete(*await b.redis.keys(keys.ALIVE_PREFIX + "*"))  # a short lease could expire too early
        async with background(await start_peer(*serve, "--lease", "1", *program)):
            with pytest.raises(CallError) as raised:
                await anext(stream)
    assert raised.value.code == 502

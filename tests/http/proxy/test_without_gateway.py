"""The proxy's responses while its own gateway is not running."""

import asyncio
import math
from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest

from tests.http.proxy.proxied import Setup


@pytest.fixture
async def setup(tmp_path_factory):
    path = tmp_path_factory.mktemp("down") / "s"
    site = SimpleNamespace(twin=7, store=SimpleNamespace(url=f"unix://{path}"))
    async with AsyncExitStack() as stack:
        made = Setup(SimpleNamespace(sites=[site, site]), stack, None)
        made.redis_path = path
        await made.start(body_bytes=10, upload_bytes=math.inf)
        yield made


async def test_without_redis_the_request_was_not_sent(setup):
    status, headers, text = await setup.fetch("POST")
    assert status == 502 and text.endswith(b"The request was not sent.\n") and b".. " not in text
    assert "X-Should-Retry" not in headers


@pytest.mark.parametrize("reply", [b"", b"-OOM command not allowed\r\n", b"-LOADING the dataset\r\n"])
async def test_the_request_may_have_run_unless_redis_has_rejected_it(setup, reply):
    async def redis(reader, writer):
        setup.stack.callback(writer.close)
        commands = await reader.read(65536)
        if b"TIME" in commands:  # and a GET of the gateway's clock
            writer.write(b"*2\r\n$1\r\n1\r\n$1\r\n0\r\n$-1\r\n")
            commands = await reader.read(65536)
        if b"LPUSH" in commands:
            writer.write(reply)
        writer.close()

    setup.stack.callback((await asyncio.start_unix_server(redis, setup.redis_path)).close)
    assert (b"was not sent" if reply else b"may have run") in (await setup.fetch("POST"))[2]


@pytest.mark.parametrize("sent", [{"headers": {"Connection": "Upgrade", "Upgrade": "websocket"}}, {"data": bytes(11)}])
async def test_a_request_that_needs_a_connection_may_be_repeated(setup, sent):
    status, _, text = await setup.fetch(**sent)
    assert status == 503 and b"not running" in text

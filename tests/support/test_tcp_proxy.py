"""The TCP proxy of the tests."""

import asyncio
import socket
from contextlib import suppress

import pytest

from tests.support.ports import CLOSED
from tests.support.tcp_proxy import HOST, TcpProxy
from tests.support.waiting import PATIENCE_S


@pytest.mark.parametrize("steps", range(6))
async def test_closing_ends_a_connection_that_is_being_accepted(steps):
    async with TcpProxy(CLOSED) as proxy:
        with socket.create_connection((HOST, proxy.port)) as client:
            client.setblocking(False)
            for _ in range(steps):
                await asyncio.sleep(0)
            await proxy.close()
            with suppress(ConnectionError):
                assert await asyncio.wait_for(asyncio.get_running_loop().sock_recv(client, 1), PATIENCE_S) == b""

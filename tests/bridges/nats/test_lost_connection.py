"""A connection that is lost while commands wait to be sent, and a request without a response."""

import asyncio
import os
import signal

import pytest

from rmb_peer.bridges.nats.connection import NatsUnavailable
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.transport.nats_client import Client
from tests.support.nats import connected, nats_server
from tests.support.waiting import until

PUBLISH = b"PUB a 100000\r\n" + bytes(100_000) + b"\r\n"


@pytest.mark.parametrize("is_killed", [True, False], ids=["killed", "frozen"])
async def test_the_end_is_reported_although_commands_are_unsent(tmp_path, is_killed):
    async with nats_server(tmp_path) as server:
        pid = int((tmp_path / "nats.pid").read_text())
        closed = asyncio.Event()
        client = Client()
        await client.open(print, closed.set, servers=[server.url], ping_interval=0.05, max_outstanding_pings=10**6)
        os.kill(pid, signal.SIGSTOP)
        try:
            while client.pending_data_size < 10 * len(PUBLISH):
                await client.write(PUBLISH)
                await asyncio.sleep(0)
            if is_killed:
                os.kill(pid, signal.SIGKILL)
            else:
                client.options["max_outstanding_pings"] = 1
            await until(closed.is_set)
        finally:
            if not is_killed:
                os.kill(pid, signal.SIGCONT)


async def test_a_timeout_says_what_to_check(tmp_path):
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as connection:
        await (await connection.client()).subscribe("silent")
        with pytest.raises(NatsUnavailable, match="check the nodes"):
            await connection.calling(lambda client: client.request("silent", b"", timeout=0.01))

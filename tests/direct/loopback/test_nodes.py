"""Nodes that know each other by key and address, one of them a process that is killed."""

import asyncio
import sys
from contextlib import asynccontextmanager

import pytest
from nacl.signing import SigningKey

from rmb_peer.direct import quic
from rmb_peer.direct.core.peers import peer_of_key
from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.direct.links import Links
from rmb_peer.direct.nodes import Nodes
from rmb_peer.direct.quic import open_socket
from rmb_peer.runtime.concurrency.tasks import Stopped, until_stopped
from tests.support.steady_clock import steady_clock
from tests.support.waiting import PATIENCE_S, until

SEED = bytes([2]) * 32
KEY = bytes(SigningKey(SEED).verify_key)


@asynccontextmanager
async def other_program(listen):
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "tests.support.direct_node", "2", listen, stdout=asyncio.subprocess.PIPE
    )
    try:
        async with asyncio.timeout(PATIENCE_S):
            address = (await process.stdout.readline()).decode().split()[0]
        yield address
    finally:
        process.kill()
        await process.wait()


@asynccontextmanager
async def links_to(nodes, **options):
    async with open_socket(bytes([1]) * 32, "127.0.0.1:0") as socket, until_stopped() as tasks:
        links = Links(socket, Nodes(nodes), tasks, only=True, **options)
        tasks.create_task(links.run())
        yield links
        raise Stopped


@steady_clock()
async def test_a_node_is_asked_by_its_key_and_again_after_it_was_killed(monkeypatch):
    monkeypatch.setattr(quic, "SILENCE_S", 0.5)
    nodes, reasons, close = {}, [], quic.Connection.close
    monkeypatch.setattr(quic.Connection, "close", lambda self, reason: reasons.append(reason) or close(self, reason))
    async with links_to(nodes) as links:
        async with other_program("127.0.0.1:0") as address:
            nodes[KEY] = [address.replace("127.0.0.1", "localhost")]
            assert await links.ask(peer_of_key(KEY), "echo", b"1", timeout_s=PATIENCE_S) == b"1"
        with pytest.raises(NoDirectLink):
            await links.ask(peer_of_key(KEY), "echo", b"2", timeout_s=PATIENCE_S)
        assert "keepalive timed out" in reasons  # and not the later timeout of QUIC itself
        async with other_program(address):
            async with asyncio.timeout(PATIENCE_S):
                while True:
                    try:
                        assert await links.ask(peer_of_key(KEY), "echo", b"3", timeout_s=PATIENCE_S) == b"3"
                        break
                    except NoDirectLink:
                        await asyncio.sleep(0.1)


async def test_nobody_says_where():
    async with links_to({}) as links:
        with pytest.raises(NoDirectLink, match=f"no address is configured for node {KEY.hex()}"):
            await links.ask(peer_of_key(KEY), "echo")
        with pytest.raises(NoDirectLink, match="no address is configured for twin 7"):
            await links.ask(7, "echo")


async def test_a_kept_node_is_dialled_without_a_question():
    async with other_program("127.0.0.1:0") as address, links_to({KEY: [address]}, keep=[peer_of_key(KEY)]) as links:
        await until(lambda: links.state(peer_of_key(KEY)).is_open)

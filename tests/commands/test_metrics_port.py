"""The port of `--metrics` while a process lets its connections finish."""

import asyncio
import socket
from contextlib import suppress

import pytest

from rmb_peer.commands.shared.metrics_port import serve_metrics
from tests.support.ports import server_port
from tests.support.waiting import until


@pytest.mark.slow
async def test_a_stopped_process_frees_the_port_for_its_successor():
    def is_free():
        with suppress(OSError), socket.create_server(address):
            return True
        return False

    address, stopped = ("127.0.0.1", server_port()), asyncio.Event()
    async with serve_metrics(address, list, stopped):
        assert not is_free()
        stopped.set()
        await until(is_free)

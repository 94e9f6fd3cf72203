"""Which clients have given up while their connection is being opened."""

import asyncio
import logging
import socket

import pytest

from rmb_peer.connections import waiting_client
from rmb_peer.connections.connection import Reset
from rmb_peer.connections.pipes import reset_on_close
from rmb_peer.connections.waiting_client import WaitingClient
from tests.support.waiting import NEVER_S, PATIENCE_S, until


@pytest.fixture
async def ends(monkeypatch):
    monkeypatch.setattr(waiting_client, "FIRST_LOOK_S", 0)
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as accepted,
    ):
        client.sendall(b"INCR")
        yield client, WaitingClient(accepted)


async def test_a_client_that_resets_has_gone(ends):
    client, waiting = ends
    assert not waiting.has_gone()
    reset_on_close(client).close()
    with pytest.raises(Reset, match="none of its bytes were sent") as raised:
        async with waiting.watched():
            await asyncio.sleep(PATIENCE_S)
    assert raised.value.log_level == logging.WARNING


@pytest.mark.parametrize("end", [socket.socket.close, lambda client: client.shutdown(socket.SHUT_WR)])
async def test_a_client_that_ends_its_input_is_served_however_late(ends, monkeypatch, end):
    client, waiting = ends
    loop = asyncio.get_running_loop()
    late_s = loop.time() + NEVER_S
    with monkeypatch.context() as patch:
        patch.setattr(loop, "time", lambda: late_s)
        assert not waiting.has_gone()
        end(client)
        assert waiting._socket.recv(99, socket.MSG_WAITALL) == b"INCR"  # returns once the end has arrived
        assert not waiting.has_gone()


async def test_a_client_has_finished_writing_if_bytes_and_their_end_are_there(ends):
    client, waiting = ends
    assert not waiting.has_finished_writing()
    client.close()
    await until(waiting.has_finished_writing)
    assert waiting._socket.recv(99) == b"INCR"
    assert not waiting.has_finished_writing(), "a port check leaves nothing to deliver"

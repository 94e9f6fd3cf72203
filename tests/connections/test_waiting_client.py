"""Which clients have given up while their connection is being opened."""

import asyncio
import socket
import sys

import pytest

from rmb_peer.connections import waiting_client
from rmb_peer.connections.connection import Reset
from rmb_peer.connections.pipes import reset_on_close
from rmb_peer.connections.waiting_client import WaitingClient
from tests.support.waiting import NEVER_S, PATIENCE_S, until


@pytest.fixture
async def ends(monkeypatch):
    monkeypatch.setattr(waiting_client, "FIRST_LOOK_S", 0)
    monkeypatch.setattr(waiting_client, "UNATTENDED_S", NEVER_S)
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as accepted,
    ):
        client.sendall(b"INCR")
        yield client, WaitingClient(accepted)


@pytest.mark.parametrize("resets", [False, True])
async def test_a_client_that_waits_and_then_closes_has_gone(ends, resets):
    client, waiting = ends
    assert not waiting.has_gone()
    reset_on_close(client, is_on=resets).close()
    with pytest.raises(Reset, match="none of its bytes were sent"):
        async with waiting.watched():
            await asyncio.sleep(PATIENCE_S)


@pytest.mark.skipif(sys.platform != "linux", reason="needs sock_diag")
async def test_a_client_that_half_closes_has_gone_only_when_it_closes(ends):
    client, waiting = ends
    assert not waiting.has_gone()
    client.shutdown(socket.SHUT_WR)
    assert not waiting.has_gone()
    client.close()
    await until(waiting.has_gone)


async def test_a_client_that_closes_without_waiting_is_served_for_a_while(ends, monkeypatch):
    client, waiting = ends
    client.close()
    assert not waiting.has_gone()
    monkeypatch.setattr(waiting_client, "UNATTENDED_S", -1)
    await until(waiting.has_gone)

"""Another program takes a port between its choice and the start of the embedded server."""

import socket

import pytest

from rmb_peer.embedded.folder import EmbeddedServerFailed
from rmb_peer.embedded.nats import EmbeddedNats
from rmb_peer.embedded.seaweed import EmbeddedSeaweed
from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.runtime.network.ports import free_port
from tests.support.ports import CLOSED


@pytest.mark.ci_rows("EmbeddedValkey-options0")
@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "options"), [(EmbeddedValkey, {"port": 0}), (EmbeddedNats, {}), (EmbeddedSeaweed, {})]
)
async def test_another_port_is_chosen(tmp_path, monkeypatch, kind, options):
    taken = [CLOSED]
    monkeypatch.setattr(f"{kind.__module__}.free_port", lambda: taken.pop() if taken else free_port())
    server = await kind.start(tmp_path, **options)
    try:
        assert not taken and server.port != CLOSED
        socket.create_connection(("127.0.0.1", server.port)).close()
    finally:
        await server.stop()


async def test_the_attempts_are_limited(tmp_path, monkeypatch):
    monkeypatch.setattr("rmb_peer.embedded.valkey.free_port", lambda: CLOSED)
    with pytest.raises(EmbeddedServerFailed, match=f"port {CLOSED} is in use"):
        await EmbeddedValkey.start(tmp_path, port=0)

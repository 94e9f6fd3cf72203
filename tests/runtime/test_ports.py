"""The choice of unused ports."""

import socket

import pytest

from rmb_peer.runtime.network import ports


def test_ports_are_distinct_and_below_those_of_outgoing_connections():
    chosen = {ports.free_port() for _ in range(400)}
    assert len(chosen) == 400 and max(chosen) < 32_768


def test_a_port_in_use_is_not_chosen(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as server:
        monkeypatch.setattr(ports, "PORTS", [server.getsockname()[1]])
        with pytest.raises(OSError, match="no loopback port is free"):
            ports.free_port()

"""The reserved ports of the tests."""

import socket

import pytest

from tests.support.ports import HOST, server_port


def test_a_server_port_stays_reserved_while_its_server_is_down():
    address = HOST, server_port()
    for _ in range(2):
        with socket.socket() as other_test, pytest.raises(OSError, match="in use"):
            other_test.bind(address)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(address)
        with socket.create_server(address):
            socket.create_connection(address).close()

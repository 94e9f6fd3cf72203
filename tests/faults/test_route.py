"""The route of a campaign with `--link`."""

import socket

import pytest

from tests.benchmarks.wan.link import obstacle
from tests.benchmarks.wan.profiles import Profile
from tests.faults.route import route_over


@pytest.mark.slow
def test_a_connection_crosses_the_emulator():
    """Only the emulator translates addresses. Afterwards the thread is in its old namespace again."""
    if obstacle():
        pytest.skip(obstacle())
    devices = socket.if_nameindex()
    with (
        route_over(Profile("short", 10, 10, 0)) as route,
        socket.create_server((route.listen, 0)) as server,
        socket.create_connection((route.connect, server.getsockname()[1]), timeout=60) as client,
        server.accept()[0] as accepted,
    ):
        assert (client.getsockname()[0], accepted.getpeername()[0]) == ("10.77.0.1", "10.77.1.1")
    assert socket.if_nameindex() == devices

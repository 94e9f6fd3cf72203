"""How much a socket takes without delaying later writes."""

import asyncio
import socket

from rmb_peer.transport.socket_capacity import CAPACITY_BYTES_MIN, capacity_bytes, socket_capacity


def test_the_capacity_follows_the_rate_of_the_connection() -> None:
    assert capacity_bytes(10_000, 0.3, 0) == 2 * CAPACITY_BYTES_MIN
    assert capacity_bytes(10_000, 0.3, CAPACITY_BYTES_MIN + 1) == 0
    assert capacity_bytes(2_000_000, 0.16, 400_000) == 600_000
    assert capacity_bytes(10_000, 0.0, 0) > 1_000_000


async def test_a_socket_whose_peer_does_not_read_has_no_capacity() -> None:
    loop = asyncio.get_running_loop()
    with socket.create_server(("127.0.0.1", 0)) as server:
        transport, _ = await loop.create_connection(asyncio.Protocol, *server.getsockname())
        assert socket_capacity(transport) > 0
        transport.write(bytes(16 * 1024 * 1024))
        assert socket_capacity(transport) == 0
        transport.abort()
        assert socket_capacity(transport) > 0
        await asyncio.sleep(0)  # lets the transport close its socket

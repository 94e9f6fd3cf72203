"""A reset of a local socket is never read as the end of the stream."""

import select
import socket
import struct

import pytest

from rmb_peer.connections.core.limits import BUFFERED_BYTES
from rmb_peer.connections.pipes import TcpPipe
from tests.support.waiting import PATIENCE_S


async def test_a_reset_that_a_write_has_consumed_is_no_clean_end():
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as own:
        with listener.accept()[0] as other:
            other.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        pipe = TcpPipe(own)
        assert select.select([own], [], [], PATIENCE_S)[0]
        with pytest.raises(ConnectionError):
            own.send(b"x")
        with pytest.raises(OSError, match="not connected"):
            await pipe.read(1)


async def test_the_sockets_to_a_client_that_reads_nothing_accept_little():
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as own:
        TcpPipe(own)
        assert own.send(bytes(2**23)) < 2 * BUFFERED_BYTES

"""Only clients on this machine get small buffers."""

import socket
import sys

import pytest

from rmb_peer.connections.local_buffers import RECEIVE_BYTES, SEGMENT_BYTES, bound_buffers

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the sizes are those of Linux")


@pytest.mark.parametrize(
    ("peer", "is_bounded"), [("127.0.0.2", True), ("::ffff:127.0.0.1", True), ("192.0.2.1", False)]
)
def test_the_clients_address_decides(peer, is_bounded):
    class Accepted(socket.socket):
        def getpeername(self):
            return peer, 1

    with socket.create_server(("127.0.0.1", 0)) as listener:
        bound_buffers(listener)
        with socket.create_connection(listener.getsockname()) as client:
            assert client.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= SEGMENT_BYTES
            with Accepted(fileno=listener.accept()[0].detach()) as accepted:
                bound_buffers(accepted)
                assert (accepted.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) == 2 * RECEIVE_BYTES) == is_bounded

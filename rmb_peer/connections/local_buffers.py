"""Bounds what a client on this machine can write ahead of the link.

Linux lets a loopback connection buffer up to 10 MB. A client then waits for a response to bytes that have not left, and
times out. A distant client needs large buffers to fill its own link, so it keeps them.
"""

import socket
from contextlib import suppress

from rmb_peer.monitoring.status_page.access import is_loopback_host
from rmb_peer.runtime.network.address import address_text

RECEIVE_BYTES = 208 * 1024
"""`SO_RCVBUF` of a local client's connection. With less, reads fill no whole frame, and a fast link is slower."""

SEGMENT_BYTES = 15_000
"""`TCP_MAXSEG` of a listener. A jumbo frame fits, so it limits only loopback, whose segments have 64 KiB.

Linux sizes the client's send buffer by this size, rounded up to a power of two, so it is just below one.
"""


def bound_buffers(tcp: socket.socket) -> None:
    """Bound the buffers between local clients and `tcp`. Call it for a listener, and for each socket that it accepts.

    The segment size is agreed before the client's address is known, so only the listener can limit it.
    """
    with suppress(OSError, ValueError):  # the client has gone (uvloop: ValueError), or the system lacks the option
        if tcp.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES)
        elif _has_local_peer(tcp):
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BYTES)


def _has_local_peer(tcp: socket.socket) -> bool:
    host, port = tcp.getpeername()[:2]
    return host == tcp.getsockname()[0] or is_loopback_host(address_text(host, port))

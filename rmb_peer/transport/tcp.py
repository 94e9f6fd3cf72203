"""TCP helpers: Happy Eyeballs connection setup, and detection of whether a socket is still transferring bytes.

Without that detection, a slow connection that is transferring one large message looks dead (`protocol/heartbeat.py`).
"""

import asyncio
import contextlib
import socket
import struct
import sys
from collections.abc import Sequence
from itertools import chain
from typing import NamedTuple

from aiohappyeyeballs import start_connection

NEXT_ADDRESS_S = 0.25
"""Happy Eyeballs delay before the next address is tried in parallel (RFC 8305, section 5)."""

UNSENT_BYTES_MAX = 128 * 1024
"""Limit on unsent bytes in a socket's kernel buffer (`TCP_NOTSENT_LOWAT`); a few round trips' worth.

The rest stays in asyncio's write buffer, where the keepalive can see it drain and so tell a slow link from a dead one.
"""

WRITE_BUFFER_BYTES = 64 * 1024
"""Size of asyncio's write buffer at which a link's writer pauses. With TLS, the default is eight times as much."""

PARTIAL_S = 0.5
"""Seconds after the last complete WebSocket frame from which received bytes count as part of a new frame.

Such bytes show that the connection is alive even though no pong arrives. Earlier bytes may still belong to the complete
frame. The value is far above scheduling delays.
"""

PROBE_AGAIN_S = 1
PROBES_MAX = 60
"""Seconds between unanswered TCP keepalive probes, and how many may fail before the kernel closes the connection.

All the probes together take longer than the ping timeout. So the ping timeout alone decides when an outage ends a
connection.
"""

_TCP_INFO = struct.Struct("=BxBB48xII8xI48xQQ8xI")
"""The binary layout for reading a connection's statistics from Linux's `struct tcp_info`.

It extracts state, retransmits, probes, last_data_recv and last_ack_recv (milliseconds), rtt (microseconds),
bytes_acked, bytes_received and notsent_bytes.
"""

_CLOSE_WAIT = 8

_MIN_RTT = struct.Struct("=148xI")
"""The place of `tcpi_min_rtt` (microseconds) in `struct tcp_info`."""

_GONE = (OSError, ValueError)
"""Exceptions raised by socket calls on a closed connection: `OSError` with asyncio, `ValueError` with uvloop."""


class TcpState(NamedTuple):
    """What the kernel knows about a TCP connection.

    Attributes:
        retries: retransmissions or keepalive probes in a row that the peer has not acknowledged.
        silent_s: seconds since data or an acknowledgement last arrived.
        round_trip_s: the smoothed round-trip time.
        moved_bytes: all bytes received, plus those that the peer has acknowledged.
        is_abandoned: the peer has closed its end, and bytes for it are still unsent.
    """

    retries: int
    silent_s: float
    round_trip_s: float
    moved_bytes: int
    is_abandoned: bool = False


async def answering_address(host: str, port: int) -> str:
    """Find a reachable IP address of `host`: return the first one that accepts a connection.

    If `host` has only one address, return `host` itself without connecting. Some libraries try addresses one at a time
    and wait minutes for each. Giving them this result avoids that wait.

    Raises:
        OSError: no address accepts a connection.
    """
    found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    if len(found) < 2:
        return host
    with await start_connection(found, happy_eyeballs_delay=NEXT_ADDRESS_S) as sock:
        address: str = sock.getpeername()[0]
        return address


async def connect_tcp(hosts: Sequence[str], port: int) -> socket.socket:
    """Connect to the first address that responds (Happy Eyeballs).

    Args:
        hosts: host names or IP addresses; all their addresses are tried.
        port: the port for all hosts.

    Raises:
        OSError: no address accepts the connection.
    """
    loop = asyncio.get_running_loop()
    found = [await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM) for host in hosts]
    # uvloop's `create_connection` does not support Happy Eyeballs.
    return await start_connection(list(chain.from_iterable(found)), happy_eyeballs_delay=NEXT_ADDRESS_S)


def limit_unsent(transport: asyncio.Transport, bytes_max: int = UNSENT_BYTES_MAX) -> None:
    """Limit the unsent data in the socket's kernel buffer (`TCP_NOTSENT_LOWAT`). Ignore a closed socket.

    The rest stays in asyncio's write buffer, whose size shows whether the connection is still sending.
    """
    if hasattr(socket, "TCP_NOTSENT_LOWAT"):
        tcp = transport.get_extra_info("socket")
        with contextlib.suppress(*_GONE):
            tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, bytes_max)


def limit_buffers(transport: asyncio.Transport) -> None:
    """Limit a link's unsent data in the kernel and in the process, whatever its speed seems to be."""
    limit_unsent(transport)
    if not transport.is_closing():
        transport.set_write_buffer_limits(WRITE_BUFFER_BYTES)


def idle_option() -> int:
    """Return the TCP option for the silence before a keepalive probe, or raise `AttributeError`."""
    if sys.platform == "darwin":
        return socket.TCP_KEEPALIVE
    return socket.TCP_KEEPIDLE


def probe_after(transport: asyncio.Transport, silence_s: int) -> None:
    """Make the kernel send a TCP keepalive probe after `silence_s` seconds of silence. Ignore a closed socket.

    A probe costs about half as much as a WebSocket ping, and does not wake the program at the other end.
    """
    if (tcp := transport.get_extra_info("socket")) is not None:
        with contextlib.suppress(AttributeError, *_GONE):  # not every system has the options
            tcp.setsockopt(socket.IPPROTO_TCP, idle_option(), silence_s)
            tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, PROBE_AGAIN_S)
            tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, PROBES_MAX)
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)


def tcp_state(transport: asyncio.Transport) -> TcpState | None:
    """Return the kernel's state of the connection; `None` if the OS cannot tell or the socket is closed."""
    if (info := _tcp_info(transport)) is None:
        return None
    state, retransmits, probes, data_ms, ack_ms, round_trip_us, acked_bytes, received_bytes, unsent_bytes = info
    silence_s = min(data_ms, ack_ms) / 1000
    is_abandoned = state == _CLOSE_WAIT and unsent_bytes > 0
    return TcpState(retransmits + probes, silence_s, round_trip_us / 1e6, acked_bytes + received_bytes, is_abandoned)


def silent_s(transport: asyncio.Transport) -> float | None:
    """Return the seconds since the last byte was received; `None` if the OS cannot tell or the socket is closed."""
    info = _tcp_info(transport)
    return None if info is None else info[3] / 1000


def shortest_round_trip_s(transport: asyncio.Transport) -> float:
    """Return the shortest round trip that TCP has seen lately; 0 if the OS cannot tell or the socket is closed."""
    info = read_tcp_info(transport, _MIN_RTT.size) or b""
    round_trip_us: int = _MIN_RTT.unpack(info.ljust(_MIN_RTT.size, b"\0"))[0]
    return round_trip_us / 1e6


def backlog_position(transport: asyncio.Transport) -> int:
    """Return the total bytes that the peer has acknowledged, if more wait unsent in the kernel; otherwise 0.

    A write buffer shrinks in large steps, and that of a TLS transport omits what is already encrypted.
    """
    info = _tcp_info(transport)
    return info[6] if info is not None and info[8] else 0


def read_tcp_info(transport: asyncio.Transport, size_bytes: int) -> bytes | None:
    """Return up to `size_bytes` of Linux's `struct tcp_info`; `None` on other systems, or if the socket is closed."""
    if sys.platform == "linux" and (tcp := transport.get_extra_info("socket")) is not None:
        try:
            return bytes(tcp.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, size_bytes))
        except _GONE:
            return None
    return None


def _tcp_info(transport: asyncio.Transport) -> tuple[int, ...] | None:
    if (info := read_tcp_info(transport, _TCP_INFO.size)) is None:
        return None
    return _TCP_INFO.unpack(info.ljust(_TCP_INFO.size, b"\0"))  # an old kernel has fewer fields


def arriving_at(now_s: float, heard_s: float, silence_s: float | None) -> float:
    """Return the monotonic time at which bytes of an incomplete frame last arrived.

    The keepalive uses this to avoid timing out a slow transfer.

    Args:
        now_s: monotonic seconds.
        heard_s: when the last complete frame was received.
        silence_s: the seconds since the socket last received a byte; `None` if unknown.

    Returns:
        that time, which is after `heard_s`. If no incomplete frame is known to be arriving, a time before `heard_s`.
    """
    if silence_s is None or now_s - silence_s < heard_s + PARTIAL_S:
        return heard_s - 1.0
    return now_s - silence_s

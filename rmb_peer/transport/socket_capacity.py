"""Measures how many bytes can be written to a TCP socket without delaying later messages.

A later message must wait for all bytes that were already written. With the usual buffer sizes, that takes ten seconds
at 250 kbit/s.
"""

import asyncio
import struct

from rmb_peer.transport.tcp import read_tcp_info

CAPACITY_BYTES_MIN = 4096
"""Fewest free bytes for which a write to the socket is worthwhile; about three packets. Less is reported as 0."""

UNSENT_BYTES_MAX = 4 * 1024 * 1024
"""Maximum bytes that may be buffered for sending on one socket.

The limit holds however fast the connection seems, because the peer may stop reading.
"""

AHEAD_S = 0.08
"""How much unsent data a socket may buffer, measured in the seconds needed to transmit it.

This reserve keeps the connection busy if the writer's timer fires late.
"""

UNMEASURED_BYTES = 64 * 1024
"""Bytes that may wait unsent in the process if the operating system does not report the connection's state."""

_TCP_INFO = struct.Struct("=16xI48xI8xI60xI")  # Linux: tcpi_snd_mss, tcpi_rtt, tcpi_snd_cwnd, tcpi_notsent_bytes


def capacity_bytes(window_bytes: int, rtt_s: float, unsent_bytes: int) -> int:
    """Return how many more bytes may be written to a socket that already buffers `unsent_bytes`.

    The limit depends on TCP's congestion window and round-trip time. A result below `CAPACITY_BYTES_MIN` becomes 0.
    """
    allowed_bytes = max(2 * CAPACITY_BYTES_MIN, int(window_bytes * max(AHEAD_S / max(rtt_s, 1e-6), 0.25)))
    free_bytes = min(allowed_bytes, UNSENT_BYTES_MAX) - unsent_bytes
    return free_bytes if free_bytes >= CAPACITY_BYTES_MIN else 0


def socket_capacity(transport: asyncio.Transport) -> int:
    """Return how many bytes can be written to `transport` now without delaying later writes noticeably."""
    if transport.is_closing():
        return UNMEASURED_BYTES  # the write reports the failure
    buffered_bytes = transport.get_write_buffer_size()
    info = read_tcp_info(transport, _TCP_INFO.size)
    if info is None or len(info) < _TCP_INFO.size:  # an old kernel has fewer fields
        return max(0, UNMEASURED_BYTES - buffered_bytes)
    segment_bytes, rtt_us, segments, unsent_bytes = _TCP_INFO.unpack(info)
    return capacity_bytes(segment_bytes * segments, rtt_us / 1e6, buffered_bytes + unsent_bytes)

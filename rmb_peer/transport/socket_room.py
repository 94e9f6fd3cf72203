"""Measures how much a TCP socket can take without building a queue in front of later messages.

Bytes that were written to a socket cannot be overtaken. The usual buffers hold ten seconds of data at 250 kbit/s.
"""

import asyncio
import socket
import struct
import sys

ROOM_BYTES_MIN = 4096
"""Smallest amount that is worth a write of its own; about three packets."""

UNSENT_BYTES_MAX = 4 * 1024 * 1024
"""Limit on the bytes that may wait unsent, however fast the connection seems; a peer may stop reading."""

AHEAD_S = 0.08
"""Seconds of sending that may wait unsent. This covers a late timer of the writer, so that the link stays busy."""

UNMEASURED_BYTES = 64 * 1024
"""Bytes that may wait unsent in the process if the operating system does not report the connection's state."""

_TCP_INFO = struct.Struct("=16xI48xI8xI60xI")  # Linux: tcpi_snd_mss, tcpi_rtt, tcpi_snd_cwnd, tcpi_notsent_bytes


def room_bytes(window_bytes: int, rtt_s: float, unsent_bytes: int) -> int:
    """Return how many more bytes may wait unsent, given TCP's congestion window and round trip; 0 if too few."""
    allowed_bytes = max(2 * ROOM_BYTES_MIN, int(window_bytes * max(AHEAD_S / max(rtt_s, 1e-6), 0.25)))
    free_bytes = min(allowed_bytes, UNSENT_BYTES_MAX) - unsent_bytes
    return free_bytes if free_bytes >= ROOM_BYTES_MIN else 0


def socket_room(transport: asyncio.Transport) -> int:
    """Return how many bytes can be written to `transport` now without delaying later writes noticeably."""
    if transport.is_closing():
        return UNMEASURED_BYTES  # the write reports the failure
    buffered_bytes = transport.get_write_buffer_size()
    if sys.platform == "linux":
        try:
            info = transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
            segment_bytes, rtt_us, segments, unsent_bytes = _TCP_INFO.unpack(info)
        except (OSError, ValueError, struct.error):  # closed, not TCP, or a kernel that reports less
            pass
        else:
            return room_bytes(segment_bytes * segments, rtt_us / 1e6, buffered_bytes + unsent_bytes)
    return max(0, UNMEASURED_BYTES - buffered_bytes)

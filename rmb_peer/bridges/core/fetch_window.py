"""How much object data to request at a time, from the measured bandwidth and round trip (spec bridge 11.1).

Two sizes are limited. The bytes on the wire must fill the link without a long queue, in which messages would wait. The
decompressed bytes must fit into memory.
"""

from math import ceil, inf
from typing import NamedTuple

from rmb_peer.bridges.core.parts import GROUP_BYTES, piece_bytes
from rmb_peer.protocol.compression import link_gains
from rmb_peer.protocol.path_estimate import WINDOW_GAIN, PathEstimate

WINDOW_BYTES_MIN, WINDOW_BYTES_MAX = 2 * GROUP_BYTES, 6 * 1024 * 1024
PIECES_MIN = 3
"""Minimum number of pieces into which a large window is divided, so that requests overlap."""

PIECE_S = 0.25
"""Maximum seconds for which one piece occupies the link, unless it is a single chunk group."""

PROCESSING_S = 0.1
"""Seconds of data that the window holds beyond the round trips, to cover reading and verifying a piece."""

TIMEOUT_S_MIN, TIMEOUT_S_MAX = 60.0, 600.0
_RATIO_MIN = 1 / 128
_PROBE_EVERY = 16  # at the smallest window, one in so many requests goes alone, to find a round trip that has grown


class Room(NamedTuple):
    """The share of the window that one request holds.

    Attributes:
        length: the bytes of object data.
        wire_bytes: the expected size of the response.
        zstd_bytes_max: the largest response to accept if compression is requested; otherwise 0.
    """

    length: int
    wire_bytes: int
    zstd_bytes_max: int


class FetchWindow:
    """The limit on the object data that one subscription has requested and not yet verified.

    Attributes:
        path: measures the responses, by their size on the wire.
    """

    def __init__(self, *, compression: bool = True, limit_bytes_per_s: float = 0.0) -> None:
        """Start with the smallest window. `limit_bytes_per_s` is the subscription's rate limit; 0 means none."""
        self._compression, self._limit_bytes_per_s = compression, limit_bytes_per_s or inf
        self._held_bytes = self._held_wire_bytes = self._requests = 0
        self.restart()

    def restart(self) -> None:
        """Forget the measurements, because a request has failed and the link may have changed."""
        self.path = PathEstimate(GROUP_BYTES, WINDOW_BYTES_MAX)
        self._ratio = 1.0
        self._rtts_s: dict[int, float] = {}

    def note_rtt(self, twin: int, rtt_s: float) -> None:
        """Record how long `twin` took to respond. The window has to cover the most distant of the sources."""
        self._rtts_s[twin] = min(rtt_s, self._rtts_s.get(twin, inf))

    def note_ratio(self, length: int, wire_bytes: int) -> None:
        """Record that `length` bytes of content took `wire_bytes` with compression allowed.

        The expected size of further responses rises at once, and falls gradually.
        """
        self._ratio = min(1.0, max(wire_bytes / length, self._ratio / 2, _RATIO_MIN))

    def content_bytes(self, *, is_tree: bool = False) -> int:
        """Return the window's size in bytes of object data; with `is_tree`, in bytes of a hash tree."""
        most = min(WINDOW_BYTES_MAX, max(WINDOW_BYTES_MIN, self._limit_bytes_per_s * self._span_s))
        return int(min(most, self._wire_bytes / self._expected_ratio(is_tree)))

    def piece_bytes(self, start: int, *, is_tree: bool = False) -> int:
        """Return how many bytes to request from the offset `start` of an object, or of its hash tree."""
        timely = max(GROUP_BYTES, PIECE_S * (self.path.bytes_per_s or 0)) / self._expected_ratio(is_tree)
        most = min(timely, self.content_bytes(is_tree=is_tree) / PIECES_MIN)
        return piece_bytes(start, inf, GROUP_BYTES, int(most))

    @property
    def has_room(self) -> bool:
        """Whether another piece may be requested now."""
        if self._requests % _PROBE_EVERY == 0 and self._wire_bytes == WINDOW_BYTES_MIN:
            return not self._held_bytes
        fits = self._held_bytes + self.piece_bytes(0) <= self.content_bytes()
        return fits and self._held_wire_bytes < self._wire_bytes

    def hold(self, length: int, *, is_tree: bool = False) -> Room:
        """Count a request for `length` bytes against the window, until `release` is called with the result."""
        wire_bytes = ceil(length * self._expected_ratio(is_tree))
        self._requests += 1
        self._held_bytes += length
        self._held_wire_bytes += wire_bytes
        return Room(length, wire_bytes, 2 * wire_bytes + GROUP_BYTES if self._compresses(is_tree) else 0)

    def release(self, room: Room) -> None:
        """Free the share of the window that a request held."""
        self._held_bytes -= room.length
        self._held_wire_bytes -= room.wire_bytes

    def timeout_s(self, wire_bytes: int) -> float:
        """Return how long to wait for a response of `wire_bytes`, behind those that are already requested."""
        return min(TIMEOUT_S_MAX, self.path.timeout_s(wire_bytes, TIMEOUT_S_MIN))

    @property
    def _span_s(self) -> float:
        return WINDOW_GAIN * max([self.path.rtt_s or 0, *self._rtts_s.values()]) + PROCESSING_S

    @property
    def _wire_bytes(self) -> float:
        return max(WINDOW_BYTES_MIN, (self.path.bytes_per_s or 0) * self._span_s)

    def _compresses(self, is_tree: bool) -> bool:
        return self._compression and not is_tree and link_gains(self.path.bytes_per_s)

    def _expected_ratio(self, is_tree: bool) -> float:
        return self._ratio if self._compresses(is_tree) else 1.0

"""How much object data to request at a time, from the measured bandwidth and round trip (spec bridge 11.1).

Two sizes are limited. The bytes on the wire must fill the link without a long queue, in which messages would wait. The
decompressed bytes must fit into memory.
"""

from math import ceil, inf
from typing import NamedTuple

from rmb_peer.bridges.core.parts import GROUP_BYTES, piece_bytes
from rmb_peer.protocol.compression import link_gains
from rmb_peer.protocol.path_estimate import WINDOW_GAIN, PathEstimate, Transfer

WINDOW_BYTES_MIN, WINDOW_BYTES_MAX = 2 * GROUP_BYTES, 6 * 1024 * 1024
START_BYTES = 128 * 1024
"""Minimum size of the window until that many bytes have arrived; it saves the first round trips of the growth."""

PIECES_MIN = 3
"""Minimum number of pieces into which a large window is divided, so that requests overlap."""

PIECE_S = 0.25
"""Maximum seconds for which one piece occupies the link, unless it is a single chunk group."""

PROCESSING_S = 0.2
"""Seconds of data that the window holds beyond the round trips, to cover reading and verifying a piece."""

TIMEOUT_S_MIN, TIMEOUT_S_MAX = 60.0, 600.0
_RATIO_MIN = 1 / 128
_STALL_HALF_LIFE_S = 10.0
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


class Request(NamedTuple):
    """A request that waits for its response.

    Attributes:
        path, transfer: the estimate that measures it, and its record there.
        sending_s: the time over which this request and those still ahead of it were sent.
    """

    path: PathEstimate
    transfer: Transfer
    sending_s: float


class FetchWindow:
    """The limit on the object data that one subscription has requested and not yet verified.

    Attributes:
        path: measures the responses, by their size on the wire.
    """

    def __init__(self, *, compression: bool = True, limit_bytes_per_s: float = 0.0) -> None:
        """Start without measurements. `limit_bytes_per_s` is the subscription's rate limit; 0 means none."""
        self._compression, self._limit_bytes_per_s = compression, limit_bytes_per_s or inf
        self._held_bytes = self._held_wire_bytes = self._requests = 0
        self._restart()

    def _restart(self) -> None:
        self.path = PathEstimate(0, WINDOW_BYTES_MAX)
        self._arrived_bytes = 0
        self._arrived_s = self._stall_s = 0.0
        self._ratio, self._answered_start_s = 1.0, 0.0
        self._rtts_s: dict[int, float] = {}

    def start(self, wire_bytes: int, now_s: float) -> Request:
        """Record that a response of about `wire_bytes` was requested. Pass the result to `finish` or `fail`."""
        if not self.path.in_flight_bytes:
            self._answered_start_s = now_s
        return Request(self.path, self.path.start(wire_bytes, now_s), now_s - self._answered_start_s)

    def fail(self, request: Request, *, is_lost: bool) -> None:
        """Forget a failed request. If it `is_lost`, also forget the measurements, because the link may have changed."""
        request.path.abandon(request.transfer)
        if is_lost and request.path is self.path:
            self._restart()

    def finish(self, request: Request, twin: int, now_s: float, wire_bytes: int) -> None:
        """Record that `twin` has sent a response of `wire_bytes` to `request`.

        Each twin has its own round trip, because the window has to cover the most distant source. It may rise only once
        the window has shrunk to its minimum: on a lossy link, even a request that is alone can wait for
        retransmissions.
        """
        path, transfer, sending_s = request
        if path is not self.path:
            return
        is_probe = not transfer.queued_bytes and self._wire_bytes == WINDOW_BYTES_MIN
        self._rtts_s[twin] = min(now_s - transfer.started_s, inf if is_probe else self._rtts_s.get(twin, inf))
        self._arrived_bytes += wire_bytes
        self._answered_start_s = transfer.started_s
        # Responses arrive in a burst after a packet loss. The link is not faster than the rate of the requests.
        path.finish(transfer._replace(delivered_s=min(transfer.delivered_s, now_s - sending_s)), now_s, wire_bytes)
        self._note_stall(now_s, transfer.started_s + self._rtts_s[twin], wire_bytes)

    def _note_stall(self, now_s: float, due_s: float, wire_bytes: int) -> None:
        """Track the longest recent pause in the responses, which is how long the link takes to repair a packet loss."""
        pause_s = now_s - max(self._arrived_s, due_s) - wire_bytes / (self.path.bytes_per_s or inf)
        self._stall_s = max(pause_s, self._stall_s * 0.5 ** ((now_s - self._arrived_s) / _STALL_HALF_LIFE_S))
        self._arrived_s = now_s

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
        round_trips_s = WINDOW_GAIN * max(self._rtts_s.values(), default=0)
        return round_trips_s + min(self._stall_s, round_trips_s) + PROCESSING_S

    @property
    def _wire_bytes(self) -> float:
        least = START_BYTES if self._arrived_bytes < START_BYTES else WINDOW_BYTES_MIN
        return max(least, (self.path.bytes_per_s or 0) * self._span_s)

    def _compresses(self, is_tree: bool) -> bool:
        return self._compression and not is_tree and link_gains(self.path.bytes_per_s)

    def _expected_ratio(self, is_tree: bool) -> float:
        return self._ratio if self._compresses(is_tree) else 1.0

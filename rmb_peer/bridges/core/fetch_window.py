"""How much object data to request at a time, from the measured bandwidth and round trip (spec bridge 11.1).

Two sizes are limited. The bytes on the wire must fill the link without a long queue, in which messages would wait. The
decompressed bytes must fit into memory.
"""

from math import ceil, inf
from typing import NamedTuple

from rmb_peer.bridges.core.parts import GROUP_BYTES, piece_bytes
from rmb_peer.protocol.compression import link_gains
from rmb_peer.protocol.path_estimate import WINDOW_GAIN, PathEstimate, Transfer, window_s

WINDOW_BYTES_MIN = 2 * GROUP_BYTES
WINDOW_BYTES_MAX = 6 * 1024 * 1024
START_BYTES = 128 * 1024
"""Bytes of object data that may be requested at once at the start, even if the measured bandwidth is low.

This minimum applies until that many bytes have arrived. It saves the round trips that growing from a smaller limit
would take.
"""

PIECES_MIN = 3
"""Minimum number of requests over which the allowed amount of outstanding object data (the window) is spread.

This lets requests overlap. A small window may have fewer, because requests are not made smaller than a chunk group.
"""

PIECE_S = 0.25
"""Maximum seconds that one requested byte range of an object should take to transmit.

A range is never made smaller than one chunk group, even if that takes longer.
"""

PROCESSING_S = 0.2
"""Seconds allowed for reading and verifying a requested byte range of an object.

Enough data is requested in advance to keep the link busy for this time in addition to the round trips.
"""

TIMEOUT_S_MIN = 60.0
TIMEOUT_S_MAX = 600.0
_RATIO_MIN = 1 / 128
_STALL_HALF_LIFE_S = 10.0
_PROBE_EVERY = 16  # at the smallest window, one in so many requests goes alone, to find a round trip that has grown


class Reservation(NamedTuple):
    """One request's share of the limit on object data that is requested and not yet verified (`FetchWindow`).

    Attributes:
        length: the bytes of object data.
        wire_bytes: the expected size of the response.
        zstd_bytes_max: the largest response to accept if compression is requested; otherwise 0.
    """

    length: int
    wire_bytes: int
    zstd_bytes_max: int


class Request(NamedTuple):
    """The timing data of a request for object data that has not been answered yet.

    Attributes:
        path: the estimate of the connection's bandwidth and round trip, for which this request is measured.
        transfer: this request's entry in `path`.
        sending_s: the time over which this request and the earlier unanswered requests were sent.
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
        """Create the limit on outstanding object data, with no bandwidth or round trip measured yet.

        `limit_bytes_per_s` is the subscription's rate limit; 0 means none.
        """
        self._compression = compression
        self._limit_bytes_per_s = limit_bytes_per_s or inf
        self._held_bytes = self._held_wire_bytes = self._requests = 0
        self._restart()

    def _restart(self) -> None:
        self.path = PathEstimate(0, WINDOW_BYTES_MAX)
        self._arrived_bytes = 0
        self._arrived_s = self._stall_s = 0.0
        self._ratio = 1.0
        self._answered_start_s = 0.0
        self._rtts_s: dict[int, float] = {}

    def start(self, wire_bytes: int, now_s: float) -> Request:
        """Record that a response of about `wire_bytes` was requested. Pass the result to `finish` or `fail`."""
        if not self.path.in_flight_bytes:
            self._answered_start_s = now_s
        return Request(self.path, self.path.start(wire_bytes, now_s), now_s - self._answered_start_s)

    def fail(self, request: Request, *, is_lost: bool) -> None:
        """Stop tracking a request that has failed.

        With `is_lost`, also reset the bandwidth and round-trip estimates, because the link may have changed.
        """
        request.path.abandon(request.transfer)
        if is_lost and request.path is self.path:
            self._restart()

    def finish(self, request: Request, twin: int, now_s: float, wire_bytes: int) -> None:
        """Update the bandwidth and round-trip estimates after `twin` has answered `request` with `wire_bytes` bytes.

        The round trip is estimated per twin, because the limit on outstanding data must suit the most distant source.
        That estimate may rise only once the limit has shrunk to its minimum. The reason is that on a lossy link, even a
        lone request can be delayed by retransmissions.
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
        """Update the estimate of how long the link takes to repair a packet loss, when a response arrives.

        The estimate is the longest recent pause between responses.
        """
        pause_s = now_s - max(self._arrived_s, due_s) - wire_bytes / (self.path.bytes_per_s or inf)
        self._stall_s = max(pause_s, self._stall_s * 0.5 ** ((now_s - self._arrived_s) / _STALL_HALF_LIFE_S))
        self._arrived_s = now_s

    def note_ratio(self, length: int, wire_bytes: int) -> None:
        """Update the expected compression ratio from a response that carried `length` bytes of content in `wire_bytes`.

        Worse compression than expected changes the estimate at once. Better compression changes it gradually.
        """
        self._ratio = min(1.0, max(wire_bytes / length, self._ratio / 2, _RATIO_MIN))

    def content_bytes(self, *, is_tree: bool = False) -> int:
        """Return how many uncompressed bytes of object data may be requested and not yet processed at one time.

        With `is_tree`, return the limit for hash tree data instead.
        """
        most = min(WINDOW_BYTES_MAX, max(WINDOW_BYTES_MIN, self._limit_bytes_per_s * self._span_s))
        return int(min(most, self._wire_bytes / self._expected_ratio(is_tree)))

    def piece_bytes(self, start: int, *, is_tree: bool = False) -> int:
        """Return how many bytes to request from the offset `start` of an object, or of its hash tree."""
        timely = max(GROUP_BYTES, PIECE_S * (self.path.bytes_per_s or 0)) / self._expected_ratio(is_tree)
        most = min(timely, self.content_bytes(is_tree=is_tree) / PIECES_MIN)
        return piece_bytes(start, inf, GROUP_BYTES, int(most))

    @property
    def has_capacity(self) -> bool:
        """Whether the limit on outstanding object data allows a request for another byte range now."""
        if self._requests % _PROBE_EVERY == 0 and self._wire_bytes == WINDOW_BYTES_MIN:
            return not self._held_bytes
        fits = self._held_bytes + self.piece_bytes(0) <= self.content_bytes()
        return fits and self._held_wire_bytes < self._wire_bytes

    def hold(self, length: int, *, is_tree: bool = False) -> Reservation:
        """Count a request for `length` bytes against the window, until `release` is called with the result."""
        wire_bytes = ceil(length * self._expected_ratio(is_tree))
        self._requests += 1
        self._held_bytes += length
        self._held_wire_bytes += wire_bytes
        return Reservation(length, wire_bytes, 2 * wire_bytes + GROUP_BYTES if self._compresses(is_tree) else 0)

    def release(self, reservation: Reservation) -> None:
        """Free the share of the window that a request held."""
        self._held_bytes -= reservation.length
        self._held_wire_bytes -= reservation.wire_bytes

    def timeout_s(self, wire_bytes: int) -> float:
        """Return the timeout for a new request whose response takes `wire_bytes` bytes on the wire.

        It includes the time for the responses that were requested earlier and must arrive first.
        """
        return min(TIMEOUT_S_MAX, self.path.timeout_s(wire_bytes, TIMEOUT_S_MIN))

    @property
    def _span_s(self) -> float:
        rtt_s = max(self._rtts_s.values(), default=0)
        return window_s(rtt_s, PROCESSING_S + min(self._stall_s, WINDOW_GAIN * rtt_s))

    @property
    def _wire_bytes(self) -> float:
        least = START_BYTES if self._arrived_bytes < START_BYTES else WINDOW_BYTES_MIN
        return max(least, (self.path.bytes_per_s or 0) * self._span_s)

    def _compresses(self, is_tree: bool) -> bool:
        return self._compression and not is_tree and link_gains(self.path.bytes_per_s)

    def _expected_ratio(self, is_tree: bool) -> float:
        return self._ratio if self._compresses(is_tree) else 1.0

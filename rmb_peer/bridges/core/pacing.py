"""Adapts the number, size and timing of requests for a stream's messages to the connection (spec bridge 4.1).

Each response uses up one request. The replacement request reaches the publisher one round trip after that response
left. So the subscriber counts the responses of the last round trip, and keeps a window (`window_s`) of requests in
flight at that rate. Once it has caught up, it adds half a round trip. A request is then waiting at the publisher even
while a lost packet holds up later requests.
"""

from collections import deque

from rmb_peer.bridges.core.requests import ANSWER_BYTES, GAP_S_MAX, MessagesRequest
from rmb_peer.protocol.path_estimate import PathEstimate, window_s

REQUESTS_MAX = 24
"""Maximum number of requests in flight for one stream."""

GAPS = 16
"""Maximum number of responses that a publisher sends per round trip to a subscriber that has caught up.

Without this limit, frequent messages would use up all of the subscriber's open requests at once. Later messages would
then wait a round trip for new requests.
"""

BUSY_PER_S = 1000
BUSY_GAPS = 4
"""The message rate per second above which a stream counts as busy, and the delay factor for a busy stream.

The publisher waits briefly to collect messages for one response. For a busy stream, it waits `BUSY_GAPS` times the
normal time. Fewer and larger responses cost less processor time and bandwidth.
"""

BATCH_S = 0.5
"""Seconds that one full response should take to transmit.

Multiplied by the measured bandwidth, it gives the response size that a subscriber requests.
"""

WIRE_BYTES_MIN = 16 * 1024
"""Minimum response size to request, in bytes on the wire.

In smaller responses, the envelope's overhead would be too large a share.
"""

SMALL_BYTES = 256 * 1024
"""Decompressed size to ask for while only small responses are expected, or while nothing is known about the peer."""

SLOWEST_BYTES_PER_S = 4000
"""Bandwidth that timeouts assume until a higher one is measured."""


class Pacing:
    """Decides, for a subscriber, how many requests to keep in flight for one stream, and what size to request."""

    def __init__(self, path: PathEstimate) -> None:
        self._path = path
        self._arrivals_s: deque[float] = deque(maxlen=REQUESTS_MAX // 2)
        self._round_trips_s: deque[float] = deque(maxlen=4)

    def arrived(self, now_s: float) -> None:
        """Record when a response with messages arrived.

        Recent arrivals determine how many requests to keep in flight.
        """
        self._arrivals_s.append(now_s)

    def measured(self, round_trip_s: float) -> None:
        """Record the round-trip time of one request.

        `round_trip_s` excludes the time that the request spent waiting at the publisher.
        """
        self._round_trips_s.append(round_trip_s)

    def requests(self, now_s: float, *, has_backlog: bool) -> int:
        """Return how many requests to keep in flight, based on the number of responses in the last round trip.

        The result is 0 for an idle stream.
        """
        if not (rtt_s := self._path.rtt_s):
            return 0
        per_s = sum(at_s >= now_s - rtt_s for at_s in self._arrivals_s) / rtt_s
        return min(REQUESTS_MAX, round(per_s * window_s(rtt_s, 0 if has_backlog else rtt_s / 2)))

    @property
    def gap_s(self) -> float:
        """The minimum seconds that the publisher should leave between two responses once the subscriber has caught up.

        The time grows with the link's queueing delay. On a slow link, the envelopes of many small responses cause a
        queue.
        """
        rtt_s = self._path.rtt_s or 0
        return rtt_s / GAPS + max(0, min(self._round_trips_s, default=0) - rtt_s) / 4

    @property
    def wire_bytes(self) -> int:
        """The maximum response size to request, in bytes on the wire, based on the measured bandwidth."""
        return min(ANSWER_BYTES, max(WIRE_BYTES_MIN, int((self._path.bytes_per_s or 0) * BATCH_S)))

    def transit_s(self, wire_bytes: int) -> float:
        """Return the seconds to allow for sending `wire_bytes` bytes over the link: twice the estimated time."""
        return 2 * wire_bytes / max(self._path.bytes_per_s or 0, SLOWEST_BYTES_PER_S)


class Batching:
    """Decides, for a publisher, when and how much to read from a stream for the next response to a subscriber."""

    def __init__(self) -> None:
        self._ratio = 4.0  # of the sizes before and after compression
        self._read_s = 0.0
        self._gaps = 0

    def read_at_s(self, question: MessagesRequest) -> float:
        """Return the earliest time at which to read the stream for the response to the request `question`.

        Waiting until then lets new messages accumulate, so that one response carries more of them.
        """
        return self._read_s + min(self._gaps * question.gap_s, GAP_S_MAX)

    def bytes_max(self, question: MessagesRequest) -> int:
        """Return how many bytes of messages to read, so that the response has about the requested size on the wire."""
        return min(question.bytes_max, int(question.wire_bytes * self._ratio) or question.bytes_max)

    def read(self, records: int, pending: int, now_s: float) -> None:
        """Set the pause before the next read of the stream, based on the read that has just ended.

        That read returned `records` messages, and `pending` more are waiting. There is no pause if `pending` is at
        least `records`. Otherwise a busy stream gets a longer pause than a quiet one.
        """
        is_busy = records > max(GAPS, BUSY_PER_S * (now_s - self._read_s))
        self._read_s = now_s
        self._gaps = 0 if pending >= records else BUSY_GAPS if is_busy else 1

    def packed(self, plain_bytes: int, wire_bytes: int) -> None:
        """Record the size of a response's records before and after compression."""
        if plain_bytes >= WIRE_BYTES_MIN // 2:  # a few messages do not show how well many compress
            self._ratio = plain_bytes / wire_bytes

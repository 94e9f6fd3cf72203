"""The number, size and timing of a flow's requests and responses, from the measured path (spec bridge 4.1).

Each response uses up one request, and its replacement reaches the publisher a round trip after that response left. So
the subscriber keeps a multiple of the last round trip's responses in flight. With a backlog it is twice as many, or two
bandwidth-delay products. With live messages it is three times as many, so that a request is waiting at the publisher
even while a lost packet holds up later requests.
"""

from collections import deque

from rmb_peer.bridges.core.requests import ANSWER_BYTES, GAP_S_MAX, MessagesRequest
from rmb_peer.protocol.path_estimate import PathEstimate

REQUESTS_MAX = 24
"""Maximum number of requests in flight for one stream."""

GAPS = 16
"""Most responses per round trip while there is no backlog.

Without such a limit, frequent messages would use up all requests at once, and the next ones would wait a round trip.
"""

BUSY_PER_S, BUSY_GAPS = 1000, 4
"""While more than `BUSY_PER_S` messages arrive per second, the publisher gathers them for `BUSY_GAPS` times as long.

Fewer and larger responses cost less processor time and bandwidth.
"""

BATCH_S = 0.5
"""Time for which one response should occupy the link."""

WIRE_BYTES_MIN = 16 * 1024
"""Least size of a response to ask for. In smaller responses the envelope would weigh too much."""

SMALL_BYTES = 256 * 1024
"""Decompressed size to ask for while only small responses are expected, or while nothing is known about the peer."""

SLOWEST_BYTES_PER_S = 4000
"""Bandwidth that timeouts assume until a higher one is measured."""


class Pacing:
    """The subscriber's side: how many requests to keep in flight for one stream, and what to ask for in each."""

    def __init__(self, path: PathEstimate) -> None:
        self._path = path
        self._arrivals_s: deque[float] = deque(maxlen=REQUESTS_MAX // 2)
        self._round_trips_s: deque[float] = deque(maxlen=4)

    def arrived(self, now_s: float) -> None:
        """Record that a response with records has arrived."""
        self._arrivals_s.append(now_s)

    def measured(self, round_trip_s: float) -> None:
        """Record the round trip of one request, without the time for which the publisher held it."""
        self._round_trips_s.append(round_trip_s)

    def requests(self, now_s: float, *, has_backlog: bool) -> int:
        """Return how many requests the recent responses call for; 0 for an idle stream."""
        since_s = now_s - (self._path.rtt_s or 0)
        return min(REQUESTS_MAX, (2 if has_backlog else 3) * sum(at_s >= since_s for at_s in self._arrivals_s))

    @property
    def gap_s(self) -> float:
        """The least time between two responses while there is no backlog.

        It grows with the queueing delay, because on a thin link the envelopes of many small responses cause a queue.
        """
        rtt_s = self._path.rtt_s or 0
        return rtt_s / GAPS + max(0, min(self._round_trips_s, default=0) - rtt_s) / 4

    @property
    def wire_bytes(self) -> int:
        """The size on the wire that a full response should have."""
        return min(ANSWER_BYTES, max(WIRE_BYTES_MIN, int((self._path.bytes_per_s or 0) * BATCH_S)))

    def transit_s(self, wire_bytes: int) -> float:
        """Return a generous time for `wire_bytes` to cross the link."""
        return 2 * wire_bytes / max(self._path.bytes_per_s or 0, SLOWEST_BYTES_PER_S)


class Batching:
    """The publisher's side: when to read the messages for a flow's next response, and how many bytes of them."""

    def __init__(self) -> None:
        self._ratio = 4.0  # of the sizes before and after compression
        self._read_s, self._gaps = 0.0, 0

    def read_at_s(self, question: MessagesRequest) -> float:
        """Return the earliest time to read the messages for the response to `question`."""
        return self._read_s + min(self._gaps * question.gap_s, GAP_S_MAX)

    def bytes_max(self, question: MessagesRequest) -> int:
        """Return how many bytes of messages to read, so that the response has about the requested size on the wire."""
        return min(question.bytes_max, int(question.wire_bytes * self._ratio) or question.bytes_max)

    def read(self, records: int, pending: int, now_s: float) -> None:
        """Record that `records` messages were read, and that `pending` more are waiting."""
        is_busy = records > max(GAPS, BUSY_PER_S * (now_s - self._read_s))
        self._read_s, self._gaps = now_s, 0 if pending >= records else BUSY_GAPS if is_busy else 1

    def packed(self, plain_bytes: int, wire_bytes: int) -> None:
        """Record the size of a response's records before and after compression."""
        if plain_bytes >= WIRE_BYTES_MIN // 2:  # a few messages do not show how well many compress
            self._ratio = plain_bytes / wire_bytes

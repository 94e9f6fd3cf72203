"""Flow control for the batches of gossip messages (bundles) that are sent to one gateway (spec gossip 20).

A relay accepts bundles faster than a slow receiver gets them, so only the receiver's acknowledgements show how much is
in flight. This module does no I/O and reads no clock.
"""

from collections import deque

from rmb_peer.protocol.path_estimate import PathEstimate, Transfer

WINDOW_BYTES_MIN = 32 * 1024
WINDOW_BYTES_MAX = 8 * 1024 * 1024

WINDOW_S_MIN = 0.25
"""Seconds of data that are added to the window, because a busy gateway acknowledges later than an idle one."""

ACKS_PER_WINDOW = 4
"""Number of acknowledgements that we request from a peer while sending it one full window of data.

Requests depend on the bytes sent, so light traffic causes almost no acknowledgements.
"""

PROBE_S_MIN = 2.0
"""Minimum seconds before a request for an acknowledgement is repeated."""

_IDLE_BYTES = 4096  # a round trip behind more than this includes queueing delay


class SendWindow:
    """Limits the unacknowledged bytes sent to one peer, according to the measured bandwidth and round-trip time.

    Attributes:
        path: the bandwidth and round-trip time measured for that peer.
    """

    def __init__(self) -> None:
        self.path = PathEstimate(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX, slack_s=WINDOW_S_MIN, idle_bytes=_IDLE_BYTES)
        self._in_flight: deque[tuple[int, Transfer]] = deque()
        self._number = self._asked_number = self._unasked_bytes = 0
        self._asked_at_s = 0.0

    @property
    def size_bytes(self) -> int:
        """How many bytes may be in flight."""
        return self.path.window_bytes

    @property
    def is_full(self) -> bool:
        """Whether further payloads have to wait for an acknowledgement."""
        return self.path.in_flight_bytes >= self.size_bytes

    def send(self, size_bytes: int, now_s: float) -> int:
        """Count an outgoing bundle of `size_bytes` as in flight.

        Return the bundle's sequence number if the peer should acknowledge it, otherwise 0.
        """
        while self._in_flight and self._is_stale(*self._in_flight[0], now_s):
            transfer = self._in_flight.popleft()[1]
            self._unasked_bytes -= transfer.size_bytes
            self.path.abandon(transfer)
        self._number += 1
        self._in_flight.append((self._number, self.path.start(size_bytes, now_s)))
        self._unasked_bytes += size_bytes
        if self._unasked_bytes * ACKS_PER_WINDOW < self.size_bytes:
            return 0
        return self._ask(now_s)

    def probe(self, now_s: float) -> int:
        """Ask the peer again for an acknowledgement, if the window is full and the acknowledgement is overdue.

        Return the number to send for the peer to acknowledge, or 0 if there is no need to ask. Asking again costs a few
        bytes. Assuming a loss instead would add a window of data to a path that may only be slow.
        """
        if self.is_full and now_s >= self._asked_at_s + self.path.timeout_s(0, PROBE_S_MIN):
            return self._ask(now_s)
        return 0

    def acknowledge(self, number: int, now_s: float) -> None:
        """Process the peer's acknowledgement of bundle `number`.

        That bundle and all earlier ones no longer count as in flight, even if some were lost. A number above the last
        one that we asked the peer to acknowledge is ignored.
        """
        while self._in_flight and self._in_flight[0][0] <= number <= self._asked_number:
            self.path.finish(self._in_flight.popleft()[1], now_s)

    def _ask(self, now_s: float) -> int:
        self._asked_number = self._number
        self._asked_at_s = now_s
        self._unasked_bytes = 0
        return self._number

    def _is_stale(self, number: int, transfer: Transfer, now_s: float) -> bool:
        """Return whether to stop counting the sent bundle `number` as in flight.

        That is so if the bundle has timed out and no requested acknowledgement covers it. Keeping it would distort the
        measurements.
        """
        return number > self._asked_number and now_s > transfer.started_s + self.path.timeout_s(0, PROBE_S_MIN)

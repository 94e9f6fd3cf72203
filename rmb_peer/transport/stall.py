"""Decides when a TCP connection that gets no acknowledgements is broken, rather than slow or interrupted. No I/O.

If a NAT changes its address or forgets a connection, the connection just goes silent. But a saturated or briefly
interrupted link is silent too. So a new connection to the same server is tried: the *test connection*. The old
connection counts as broken only if the test succeeds and the old packets still stay unacknowledged.
"""

import math
from enum import Enum

from rmb_peer.transport.tcp import TcpState

RETRIES_SUSPECT = 2
"""Number of unacknowledged retransmissions or keepalive probes in a row that make a connection suspect.

A second connection is then opened, to test whether the server is reachable.
"""

RETRIES_RARE = 4
"""Number of TCP retransmissions in a row after which a silent connection is given up sooner.

Normally, after a successful test connection, the detector waits for one more retransmission. From this number on, it
does so only if the connection carries a large transfer.
"""

REPLY_S_MIN = 0.5
REPLY_ROUND_TRIPS = 2
"""How long to wait for the acknowledgement of a TCP retransmission before the connection counts as broken.

The wait is `REPLY_ROUND_TRIPS` round trips, but at least `REPLY_S_MIN` seconds.
"""

TRANSFER_BYTES = 8 * 1024
TRANSFER_S = 3.0
"""The threshold for treating a connection's traffic as a large transfer: about this many bytes in this many seconds.

The seconds are counted back from the last time that bytes moved.
"""


class Verdict(Enum):
    """What to do about a TCP connection: nothing, test the server with a second connection, or replace the first."""

    WAIT = "wait"
    TEST = "test"
    BROKEN = "broken"


class StallDetector:
    """The failure detector of one TCP connection. Call `look` a few times a second; times are monotonic seconds."""

    def __init__(self) -> None:
        self._moved_bytes = 0
        self._moved_at_s = -math.inf
        self._recent_bytes = 0.0
        self._test_began_s: float | None = None
        """Start time of a test connection that reached the server while the watched connection was silent.

        It is `None` if no test has succeeded since the watched connection last received anything.
        """
        self._test_took_s = 0.0
        self._retries_at_test: int | None = None
        self._broken_at_s = math.inf

    def transfer_paused(self, now_s: float, state: TcpState) -> bool:
        """Return whether this connection seems to be in the middle of a large transfer.

        That requires at least `TRANSFER_BYTES` of recent traffic. Also, bytes must have moved within the last
        `TRANSFER_S` seconds, or the kernel must be retrying because the peer does not acknowledge.
        """
        return self._recent_bytes >= TRANSFER_BYTES and (state.retries > 0 or now_s - self._moved_at_s < TRANSFER_S)

    def reached(self, began_s: float, now_s: float) -> None:
        """Record that the server is reachable: it responded to a new test connection, started at `began_s`.

        From now on, `look` may declare the watched connection broken if it stays silent.
        """
        self._test_began_s = began_s
        self._test_took_s = now_s - began_s
        self._retries_at_test = None
        self._broken_at_s = math.inf

    def look(self, now_s: float, state: TcpState) -> Verdict:
        """Decide whether to keep waiting, test the server with a second connection, or treat this connection as broken.

        `state` is the kernel's current information about this connection.
        """
        self._count_bytes(now_s, state.moved_bytes)
        if self._test_began_s is not None and now_s - state.silent_s > self._test_began_s:
            self._test_began_s = None
        if self._test_began_s is None:
            suspect = state.retries >= RETRIES_SUSPECT and state.silent_s >= REPLY_S_MIN
            return Verdict.TEST if suspect else Verdict.WAIT
        if self._retries_at_test is None:
            self._retries_at_test = state.retries
        # After an outage the old connection works again from its next retransmission; replacing it restarts a transfer.
        retried = state.retries > self._retries_at_test
        if retried or (state.retries >= RETRIES_RARE and self._recent_bytes < TRANSFER_BYTES):
            reply_s = max(REPLY_S_MIN, REPLY_ROUND_TRIPS * max(state.round_trip_s, self._test_took_s))
            self._broken_at_s = min(self._broken_at_s, now_s + reply_s)
        return Verdict.BROKEN if now_s >= self._broken_at_s else Verdict.WAIT

    def _count_bytes(self, now_s: float, moved_bytes: int) -> None:
        if moved_bytes > self._moved_bytes:
            self._recent_bytes *= math.exp((self._moved_at_s - now_s) / TRANSFER_S)
            self._recent_bytes += moved_bytes - self._moved_bytes
            self._moved_bytes = moved_bytes
            self._moved_at_s = now_s

"""Decides when a TCP connection that gets no acknowledgements is broken, rather than slow or interrupted. No I/O.

A NAT that changes its address or forgets a connection tells nobody. Silence alone proves nothing: the link may be
saturated, or briefly down. A connection counts as broken only if its packets stay unacknowledged *although a new
connection to the same server succeeds*. That new connection is the *test connection*.
"""

import math
from enum import Enum

from rmb_peer.transport.tcp import TcpState

RETRIES_SUSPECT = 2
"""Number of unacknowledged retransmissions or keepalive probes in a row after which a test connection is opened."""

RETRIES_RARE = 4
"""After this many retransmissions in a row, the next one is worth waiting for only if a transfer is at stake."""

REPLY_S_MIN, REPLY_ROUND_TRIPS = 0.5, 2
"""How long the acknowledgement of a retransmission may take: the minimum in seconds, and the number of round trips."""

TRANSFER_BYTES, TRANSFER_S = 8 * 1024, 3.0
"""A connection carries a transfer if about this many bytes crossed it in its last active seconds."""


class Verdict(Enum):
    """What to do about a connection: nothing, open a test connection, or replace it."""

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
        """When the successful test connection was started; `None` if there was none during the current silence."""
        self._test_took_s = 0.0
        self._retries_at_test: int | None = None
        self._broken_at_s = math.inf

    def transfer_paused(self, now_s: float, state: TcpState) -> bool:
        """Return whether a transfer ran until just now, or until the peer stopped acknowledging."""
        return self._recent_bytes >= TRANSFER_BYTES and (state.retries > 0 or now_s - self._moved_at_s < TRANSFER_S)

    def reached(self, began_s: float, now_s: float) -> None:
        """Record that the server has responded to a test connection that was started at `began_s`."""
        self._test_began_s, self._test_took_s = began_s, now_s - began_s
        self._retries_at_test, self._broken_at_s = None, math.inf

    def look(self, now_s: float, state: TcpState) -> Verdict:
        """Return what to do about the connection, given the kernel's current `state` of it."""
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
            self._moved_bytes, self._moved_at_s = moved_bytes, now_s

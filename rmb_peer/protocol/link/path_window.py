"""Limits the bytes on their way to a peer, measured end to end with pings. No I/O; the caller supplies the time.

A proxy accepts megabytes at once, however slow the link behind it is, and nothing can overtake them there. A pong
shows that the peer has read all bytes before its ping. Acknowledgements cannot do that: parts have none, and the others
wait for the peer's Redis.

The window follows the delay, as in FAST TCP: it is what the path delivers in two round trips plus `QUEUE_S`.
"""

from collections import deque
from dataclasses import dataclass

FIRST_BYTES = 64 * 1024
"""The window of a new connection; several times TCP's own."""

PING_BYTES_MIN = 12 * 1024
"""Fewest bytes between two pings, so that pings and pongs add about 1 % to the traffic at most."""

WINDOW_BYTES_MIN = 2 * PING_BYTES_MIN
"""The smallest window. One half is in transit while the pong for the other returns."""

QUIET_BYTES = 4096
"""Bytes that a connection sends before its first ping. Also the fewest for which a write is worthwhile."""

PINGS_PER_WINDOW = 4

GROWTH_MAX = 3
"""The window's largest growth per round trip. It is below `PINGS_PER_WINDOW`, so a trickle does not open the window."""

QUEUE_S = 0.25
"""Delay that is tolerated beyond two round trips, as from a busy peer."""

REMEASURE_S = 20.0
"""Seconds of load after which the path is drained to measure its round trip again. That idles it for one round trip."""

SILENCE_S = 5.0
"""Seconds after which a full window causes another ping. A peer that has never sent a pong is then not limited."""

_PINGS_MAX = 64
_PREFIX = b"\xff"


@dataclass(frozen=True, slots=True)
class _Ping:
    """An unanswered ping. A *probe* is one with an empty path before it."""

    payload: bytes
    sent_s: float
    position: int
    ahead_bytes: int
    is_probe: bool


class PathWindow:
    """The send window of one connection. Call `take_ping` after each other method, and send its result at once.

    Attributes:
        is_needed: false once the connection has proved to be direct, so that TCP's own state describes the link.
    """

    def __init__(self, hop_s: float) -> None:
        """`hop_s` is TCP's shortest round trip, which ends at the proxy if there is one; 0 if it is unknown."""
        self.is_needed = True
        self._hop_s = hop_s
        self._window_bytes = self._peak_bytes = self._fitted_bytes = FIRST_BYTES
        self._written_bytes = self._pinged_bytes = self._read_bytes = 0
        self._pings: deque[_Ping] = deque(maxlen=_PINGS_MAX)
        self._count = 0
        self._pinged_s = self._ponged_s = self._loaded_s = 0.0
        self._tolerated_s: float | None = None
        self._is_draining = self._is_probe_due = self._is_ping_due = False

    def will_write(self, size_bytes: int) -> bool:
        """Announce a frame, and return whether a probe must go ahead of it."""
        if not self._count and self._written_bytes + size_bytes > QUIET_BYTES:
            self._is_probe_due = True
        return self._is_probe_due

    def wrote(self, size_bytes: int) -> None:
        """Count a written frame."""
        self._written_bytes += size_bytes

    def capacity(self, socket_bytes: int, now_s: float) -> int:
        """Return how many bytes may be written now, given that the socket has capacity for `socket_bytes`."""
        if not self.is_needed:
            return socket_bytes
        free_bytes = min(socket_bytes, self._window_bytes - self._written_bytes + self._read_bytes)
        if free_bytes >= QUIET_BYTES and not self._is_draining:
            # A whole window before one ping would leave the link idle while the pong returns.
            half_bytes = self._window_bytes // 2 - self._written_bytes + self._pinged_bytes
            return min(free_bytes, max(half_bytes, QUIET_BYTES))
        if self._pings and now_s - max(self._pinged_s, self._ponged_s) > SILENCE_S:
            self.is_needed = self._tolerated_s is not None
            self._is_ping_due = True  # a peer may skip a ping that another follows, such as the keepalive's
        # The window also shrinks when other traffic delays the pongs. Only a probe tells that from our own queue.
        if not self._is_draining and (self._loaded_s > REMEASURE_S or 2 * self._window_bytes < self._peak_bytes):
            self._is_draining = self._is_ping_due = True
        return 0

    def take_ping(self, now_s: float) -> bytes | None:
        """Return the payload of the ping that is due, if any."""
        gap_bytes = max(PING_BYTES_MIN, self._window_bytes // PINGS_PER_WINDOW)
        is_due = self._is_probe_due or self._is_ping_due or self._written_bytes - self._pinged_bytes >= gap_bytes
        if not (is_due and self.is_needed):
            return None
        self._count += 1
        payload = _PREFIX + (self._count % 2**32).to_bytes(4)
        ahead_bytes = self._written_bytes - self._read_bytes
        self._pings.append(_Ping(payload, now_s, self._written_bytes, ahead_bytes, self._is_probe_due))
        self._pinged_bytes = self._written_bytes
        self._pinged_s = now_s
        self._is_probe_due = self._is_ping_due = False
        return payload

    def pong(self, payload: bytes, now_s: float) -> bool:
        """Process an untrusted pong, which also covers all earlier pings. Return whether it answers one of ours."""
        if all(ping.payload != payload for ping in self._pings):
            return False
        while (ping := self._pings.popleft()).payload != payload:
            pass
        self._read_bytes = ping.position
        self._loaded_s += now_s - max(ping.sent_s, self._ponged_s)
        self._ponged_s = now_s
        delay_s = now_s - ping.sent_s
        if ping.is_probe or self._tolerated_s is None:
            self._probed(delay_s)
        else:
            self._resize(ping.ahead_bytes, delay_s, self._tolerated_s)
        if self._is_draining and not self._pings:
            self._is_draining = False
            self._is_probe_due = True
            self._loaded_s = 0.0
            self._peak_bytes = self._window_bytes
        return True

    def _probed(self, round_trip_s: float) -> None:
        tolerated_s = 2 * round_trip_s + QUEUE_S
        growth = tolerated_s / (self._tolerated_s or tolerated_s)  # the same rate needs more bytes on a longer path
        self._window_bytes = int(self._window_bytes * min(max(growth, 1), GROWTH_MAX))
        self._tolerated_s = tolerated_s
        self.is_needed = self.is_needed and round_trip_s >= 2 * self._hop_s

    def _resize(self, ahead_bytes: int, delay_s: float, tolerated_s: float) -> None:
        fitting_bytes = int(ahead_bytes * tolerated_s / max(delay_s, tolerated_s / GROWTH_MAX))
        # Only two late pongs in a row shrink it. One may be jitter, and a timely one may follow little data.
        if delay_s <= tolerated_s:
            fitting_bytes = max(fitting_bytes, self._window_bytes)
        self._window_bytes = max(fitting_bytes, self._fitted_bytes, WINDOW_BYTES_MIN)
        self._fitted_bytes = fitting_bytes
        self._peak_bytes = max(self._peak_bytes, self._window_bytes)

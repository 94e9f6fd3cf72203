"""Fixed-window rate limiting per twin, as in other relay implementations (spec rmb 6.9).

It applies only with `--limit`; the default limits are in `twin_rates`. All sessions of a twin share its counters, which
outlive its connections (`twin_state`). The caller supplies the time.
"""

from dataclasses import dataclass
from math import inf

from relay.limits.twin_state import TwinState

WINDOW_S = 60
"""Length of a rate limit window. Windows start at multiples of it in Unix time (spec rmb 6.9)."""


@dataclass(frozen=True, slots=True)
class RateLimit:
    """The WebSocket frames and bytes that a twin may send in one rate-limit window (a minute).

    Attributes:
        frames: maximum number of frames.
        bytes: maximum total size, which also limits a single frame.
    """

    frames: int
    bytes: int


@dataclass(slots=True)
class _Counters:
    window: int = -1
    frames: int = 0
    bytes: int = 0


class RateLimiter:
    """Fixed-window rate limiter for the frames and bytes of each twin.

    Attributes:
        unlimited: whether there is no limit, so that `allow` need not be called.
    """

    def __init__(self, limit: RateLimit | None, absent_twins_max: int) -> None:
        """Create the limiter.

        Args:
            limit: the limit of each twin; `None` for no limit.
            absent_twins_max: number of disconnected twins whose counters are kept.
        """
        self._frames_max = self._bytes_max = inf
        self.change(limit)
        self._counters = TwinState(_Counters, absent_twins_max)

    def change(self, limit: RateLimit | None) -> None:
        """Apply a new per-twin limit (`None` for none), keeping the frames and bytes counted in the current minute."""
        self._frames_max = inf if limit is None else limit.frames
        self._bytes_max = inf if limit is None else limit.bytes
        self.unlimited = limit is None

    def __len__(self) -> int:
        """Return the number of twins, connected or not, whose sent frames and bytes the rate limiter is tracking."""
        return len(self._counters)

    def connect(self, twin: int) -> None:
        """Register a new session of a twin, creating its counters if necessary."""
        self._counters.connect(twin)

    def disconnect(self, twin: int) -> None:
        """Record that one of a twin's sessions has closed.

        If a limit is set, the twin's counts of frames and bytes are kept, so that reconnecting does not reset them.
        """
        self._counters.disconnect(twin, keep=not self.unlimited)

    def allow(self, twin: int, size: int, now_s: float) -> bool:
        """Count a WebSocket frame from a connected twin against its rate limit for the current minute.

        Args:
            twin: the sender.
            size: the frame's size in bytes.
            now_s: Unix seconds.

        Returns:
            whether the frame is within the limit. Rejected frames are counted too, unless one alone exceeds the byte
            limit.
        """
        if size > self._bytes_max:
            return False
        counters = self._counters[twin]
        window = int(now_s // WINDOW_S)
        if window != counters.window:
            counters.window = window
            counters.frames = 0
            counters.bytes = 0
        counters.frames += 1
        counters.bytes += size
        return counters.frames <= self._frames_max and counters.bytes <= self._bytes_max

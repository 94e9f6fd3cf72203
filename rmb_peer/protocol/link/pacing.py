"""Delayed acknowledgements: decides when to send them in a frame of their own. No I/O; the caller supplies the time.

A separate frame costs both sides a system call, a wake-up and an event loop iteration, which is most of the cost of an
acknowledgement. A response usually follows soon and can carry acknowledgements for free, so they are delayed briefly
and batched. The delay blocks nothing: the sender keeps the envelope and can send more while the window has capacity.
"""

HELD_S = 0.005
"""Maximum seconds by which the acknowledgement of a received envelope is delayed, so that it can share a frame with
other data.

This is longer than a local service needs to respond, and far below the one second after which a relay stores an
unacknowledged message.
"""

HELD_MAX = 64
"""Maximum number of acknowledgements that may wait to share a frame with an envelope.

When this number is reached, all are sent immediately in a frame of their own.
"""

EARLY_S = 0.001
"""Seconds by which the timer for a delayed acknowledgement may fire early and still count as expired.

Event loops have millisecond resolution.
"""


class AckTimer:
    """The delayed-acknowledgement timer for one end of a link."""

    def __init__(self, window_messages: int, window_bytes: int, *, answers: bool) -> None:
        """Configure the timer.

        Args:
            window_messages, window_bytes: this side's receive window.
            answers: whether envelopes flow in both directions. If not, acknowledgements are delayed only while other
                received envelopes are still being processed.
        """
        self._half_messages = window_messages // 2
        self._half_bytes = window_bytes // 2
        self._answers = answers
        self._since_s: float | None = None

    def wait_s(self, now_s: float, fresh: int, unheard: int, unheard_bytes: int) -> float:
        """Return how many more seconds the pending acknowledgements may be delayed; 0 if they must be sent now.

        Args:
            now_s: monotonic seconds.
            fresh: number of acknowledgements and rejections not yet sent; at least one.
            unheard: number of envelopes that the peer still counts as in flight: `fresh` plus those being processed.
            unheard_bytes: the total size of those envelopes.
        """
        if fresh >= HELD_MAX or unheard >= self._half_messages or unheard_bytes >= self._half_bytes:
            return 0.0
        if not self._answers and fresh == unheard:
            return 0.0
        if self._since_s is None:
            self._since_s = now_s
        left_s = HELD_S - (now_s - self._since_s)  # this order of operations cannot round above HELD_S
        return left_s if left_s > EARLY_S else 0.0

    def said(self) -> None:
        """Reset the timer after all pending acknowledgements have been sent."""
        self._since_s = None

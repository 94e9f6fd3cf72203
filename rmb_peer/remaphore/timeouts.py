"""The deadlines for connecting, publishing and finishing, derived from the timeout `-t` (spec remaphore 13 to 15)."""

import asyncio

from rmb_peer.remaphore.core import durations

CONNECT_S_MIN = 1.0
"""Minimum time allowed for connecting to NATS, however short the timeout `-t` is.

The Go implementation's timeout excludes connecting, so existing scripts may send with a timeout as short as 1 ms.
"""

CLAIM_S_MIN = 1.0
"""Minimum time that a receiver with `--name` has after connecting, to claim a stored message."""

UNREACHABLE_S = 10.0
"""Seconds allowed for connecting to NATS and publishing a message if no timeout `-t` is given (spec remaphore 13)."""


class RunDeadlines:
    """The deadlines of one remaphore invocation for connecting, publishing and finishing.

    They are event loop times, counted from this object's creation.
    """

    def __init__(self, timeout_ns: int) -> None:
        """Start the clock. `timeout_ns` is the value of `-t`; zero or negative means no timeout."""
        self._start_s = asyncio.get_running_loop().time()
        self._timeout_s = durations.seconds(timeout_ns) if timeout_ns > 0 else None

    @property
    def end_s(self) -> float | None:
        """The event loop time at which this remaphore invocation times out; `None` if no timeout (`-t`) is set."""
        return None if self._timeout_s is None else self._start_s + self._timeout_s

    def left_s(self, *, is_named: bool) -> float | None:
        """Return how long a receiver that has just connected may wait; `None` without a timeout.

        One with `--name` always gets time to claim a stored message.
        """
        if self.end_s is None:
            return None
        return max(CLAIM_S_MIN if is_named else 0.0, self.end_s - asyncio.get_running_loop().time())

    @property
    def connect_s(self) -> float | None:
        """A receiver's deadline for connecting to NATS, in event loop time; `None` without a timeout (`-t`)."""
        return None if self._timeout_s is None else self._start_s + max(self._timeout_s, CONNECT_S_MIN)

    @property
    def publish_s(self) -> float:
        """The event loop time by which a NATS server must have accepted the message that remaphore is sending."""
        return self._start_s + UNREACHABLE_S if self.connect_s is None else self.connect_s

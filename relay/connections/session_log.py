"""Rate-limited logging of opened and closed sessions: a line each on a quiet relay, a summary per minute on a busy one.

Thousands of gateways reconnect from time to time, and a line for each would hide important messages. With `--debug`
every session is logged.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Any

from rmb_peer.runtime.logs import event, get_logger

LINES_MAX = 60
"""Maximum number of "session opened" and "session closed" lines logged at info level per period (a minute).

Further ones are counted in a summary line. The limit averages one line a second, which an operator can still read.
"""

PERIOD_S = 60.0

_LOG = get_logger("relay")


class SessionLog:
    """Rate-limited logger of opened and closed sessions."""

    def __init__(self, connected: Callable[[], int], *, lines_max: int = LINES_MAX, period_s: float = PERIOD_S) -> None:
        """Create a logger that limits the "session opened" and "session closed" lines per period.

        A period starts when its first line is logged.

        Args:
            connected: returns the number of connected sessions.
            lines_max: the maximum number of info lines per period.
            period_s: the length of a period.
        """
        self._connected = connected
        self._lines_max = lines_max
        self._period_s = period_s
        self._lines = 0
        self._opened = 0
        self._closed = 0
        self._timer: asyncio.TimerHandle | None = None

    def opened(self, quiet: bool, **fields: Any) -> None:
        """Log an opened session; only at debug level if `quiet` is set."""
        if quiet:
            event(_LOG, logging.DEBUG, "session opened", **fields)
        else:
            self._opened += not self._log("session opened", fields)

    def closed(self, quiet: bool, **fields: Any) -> None:
        """Log a closed session; only at debug level if `quiet` is set."""
        if quiet:
            event(_LOG, logging.DEBUG, "session closed", **fields)
        else:
            self._closed += not self._log("session closed", fields)

    def end(self) -> None:
        """End the current log rate-limiting period early, and log a summary of the lines that it suppressed, if any."""
        if self._timer is not None:
            self._timer.cancel()
            self._on_period()

    def _log(self, text: str, fields: dict[str, Any]) -> bool:
        """Log a line at info level, or at debug level if this period's quota of info lines is used up.

        Return whether it was logged at info level.
        """
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(self._period_s, self._on_period)
        at_info = self._lines < self._lines_max
        self._lines += 1
        event(_LOG, logging.INFO if at_info else logging.DEBUG, text, **fields)
        return at_info

    def _on_period(self) -> None:
        self._timer = None
        self._lines = 0
        if self._opened or self._closed:
            opened, closed, self._opened, self._closed = self._opened, self._closed, 0, 0
            event(_LOG, logging.INFO, "more sessions", opened=opened, closed=closed, connected=self._connected())

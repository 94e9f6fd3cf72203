"""Exponential backoff with jitter, so that clients do not all retry at the same time (spec rmb 10.11 l)."""

from collections.abc import Callable


class Backoff:
    """Exponential backoff: the delay doubles from `first_s` to `most_s`, and jitter shortens it by up to half."""

    def __init__(self, first_s: float, most_s: float, random: Callable[[], float]) -> None:
        """Set the first retry delay (`first_s`) and the longest (`most_s`), in seconds.

        `random` returns numbers in [0, 1) for the jitter.
        """
        self._first_s = first_s
        self._most_s = most_s
        self._random = random
        self._next_s = first_s

    def next_s(self) -> float:
        """Return the next retry delay in seconds, and double the following one."""
        pause_s = self._next_s * (1.0 - self._random() / 2)
        self._next_s = min(2 * self._next_s, self._most_s)
        return pause_s

    def reset(self) -> None:
        """Reset the delay to its initial value, after a success."""
        self._next_s = self._first_s

    def raise_to(self, pause_s: float) -> None:
        """Raise the next delay (before jitter) to at least `pause_s`, without exceeding the maximum."""
        self._next_s = max(self._next_s, min(pause_s, self._most_s))

    def lower_to(self, pause_s: float) -> None:
        """Lower the next delay (before jitter) to at most `pause_s`, but not below the first."""
        self._next_s = min(self._next_s, max(pause_s, self._first_s))

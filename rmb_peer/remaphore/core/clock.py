"""The freshness check for message timestamps (spec remaphore 5), in exact arithmetic.

The Go program overflows at 64 bits and so accepts some timestamps forever; Python's integers do not overflow.
"""

DEFAULT_SKEW_NS = 3_000_000_000
"""Default for `allow_skew` when it is missing or zero (section 9)."""


def within(now_ns: int, time_ns: int, allow_skew_ns: int) -> bool:
    """Return whether `time_ns` is within `allow_skew_ns` of `now_ns`, inclusive. A negative skew allows nothing."""
    return abs(now_ns - time_ns) <= allow_skew_ns

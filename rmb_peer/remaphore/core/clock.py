"""The check that a message's timestamp is close enough to the current time (spec remaphore 5).

The Go implementation overflows at 64 bits here and so accepts some timestamps forever; Python's integers do not.
"""

DEFAULT_SKEW_NS = 3_000_000_000
"""The permitted clock skew if the `allow_skew` setting is missing or zero (spec remaphore 9)."""


def within(now_ns: int, time_ns: int, allow_skew_ns: int) -> bool:
    """Return whether `time_ns` is within `allow_skew_ns` of `now_ns`, inclusive. A negative skew allows nothing."""
    return abs(now_ns - time_ns) <= allow_skew_ns

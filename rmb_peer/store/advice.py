"""What to do about a Redis that responds, but has no room for writes. No I/O."""


def advice_if_full(reason: str) -> str | None:
    """Return the remedy if the error text `reason` says that Redis lacks memory or cannot write to disk."""
    if "MISCONF" in reason:
        return "free space on its disk, and check its log"
    if "used memory > 'maxmemory'" in reason:
        return "wait until its queues have drained, or raise its memory limit"
    return None

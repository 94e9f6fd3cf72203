"""How an embedded Redis rejects new messages while its disk is full. No I/O.

Its `maxmemory` is set below the size of an empty server, so it drains as a full Redis does. The value encodes the real
limit, because the limits of dead letters, copies and lists follow that, and would otherwise delete everything.
"""

_MIB = 1024 * 1024
_VALUES = range(200_001, 500_000)
"""The values of `maxmemory` during an alarm, by the real limit in MiB."""

DISK_FULL = "its disk is full"
DISK_ADVICE = "free space on that disk, enlarge it, or let the waiting messages drain"


def alarm_maxmemory(limit_bytes: int) -> int:
    """Return the `maxmemory` that raises the alarm in a server with this memory limit."""
    return _VALUES[min((limit_bytes + _MIB - 1) // _MIB, len(_VALUES) - 1)]


def is_alarm(maxmemory: int) -> bool:
    """Return whether a server with this `maxmemory` rejects messages because of its disk."""
    return maxmemory in _VALUES


def memory_limit(maxmemory: int) -> int:
    """Return the real memory limit of a server with this `maxmemory`; 0 for none."""
    return _VALUES.index(maxmemory) * _MIB if is_alarm(maxmemory) else maxmemory

"""Bounds and defaults of the lease settings. Imports nothing, so that `--help` stays fast."""

LEASE_S_DEFAULT = 30.0
"""Default seconds without a heartbeat after which a worker counts as dead and its request is requeued.

A worker that is only slowed by memory swapping stays within this time, and callers do not wait too long.
"""

LEASE_S_MIN = 1.0
LEASE_S_MAX = 3600.0
"""Bounds for `--lease`, the seconds without a heartbeat after which a worker's request is requeued.

A loaded machine can pause for a second; after an hour most messages have expired.
"""

RETRIES_DEFAULT = 3
"""Default retries after the first attempt, so a poison message crashes at most four workers."""

RETRIES_MAX = 100
"""Highest allowed setting for the number of retries of a request that workers leave unfinished.

With backoff, this many take longer than a message's lifetime.
"""


def check_settings(lease_s: float, retries: int) -> None:
    """Validate a lease duration and a retry count.

    Raises:
        ValueError: a setting is out of bounds.
    """
    if not LEASE_S_MIN <= lease_s <= LEASE_S_MAX:
        raise ValueError(f"a lease lasts {LEASE_S_MIN:g} to {LEASE_S_MAX:g} seconds, not {lease_s:g}")
    if not 0 <= retries <= RETRIES_MAX:
        raise ValueError(f"work is tried again 0 to {RETRIES_MAX} times, not {retries}")

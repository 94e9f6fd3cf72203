"""Lets a health check wait for fresh heartbeats, because a restarted Redis has only the outdated ones that it saved."""

import time
from collections.abc import Iterator

RECOVERY_S = 12
"""Seconds after a restart of Redis in which a gateway publishes twice. Its first state still reports the outage."""

PAUSE_S = 0.5


def rechecks(redis_up_s: float | None, program_up_s: float | None) -> Iterator[None]:
    """Yield after each pause, until Redis has run for `RECOVERY_S`. Another restart does not extend that.

    It yields nothing unless the program is older than Redis, whose uptime is rounded. `None` is an unknown uptime.
    """
    if redis_up_s is None or program_up_s is None or not 0 <= redis_up_s < program_up_s - 1:
        return
    ends_s = time.monotonic() + RECOVERY_S - redis_up_s
    while time.monotonic() + PAUSE_S <= ends_s:
        time.sleep(PAUSE_S)
        yield

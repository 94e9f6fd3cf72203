"""Keeps the `keep` of messages that were accepted with a wrong clock, when that clock is corrected.

Setting the clock changes the Unix time of the machine's boot. So does the pause of a virtual machine, which must count
as time. Therefore a step moves only the deadlines that were made in this boot while no relay had confirmed the clock.
"""

import logging
import os
import time
from collections.abc import Callable
from pathlib import Path

from rmb_peer.queues.retrying_store import RetryingStore
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.script import Script

STEP_S_MIN = 2
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")

_UPTIME = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)  # on macOS, the latter counts suspensions
_LOG = get_logger("durable")


class ClockSteps:
    """Keeps the stored deadlines in step with the clock. `script` is `clock_steps.lua`.

    Attributes:
        is_right: returns whether the clock agrees with a relay's.
    """

    def __init__(self, store: RetryingStore, script: Script) -> None:
        self.is_right: Callable[[], bool] = lambda: False
        self._store = store
        self._script = script
        self._booted_s = 0
        self._moves_deadlines = False
        try:
            self._boot = BOOT_ID.read_text().strip()
        except OSError:
            self._boot = os.urandom(16).hex()  # each start then counts as a boot

    def is_ready(self, *, is_storing: bool) -> bool:
        """Return whether `prepare` has nothing to do."""
        if abs(_booted_s() - self._booted_s) >= STEP_S_MIN:
            return False
        if self._moves_deadlines:
            return not self.is_right()
        return not is_storing or self.is_right()

    async def prepare(self, *, is_storing: bool) -> None:
        """Move the deadlines if the clock was set. No message may be appended meanwhile."""
        while not self.is_ready(is_storing=is_storing):
            booted_s = _booted_s()
            arguments = (STEP_S_MIN, self._boot, booted_s, int(self.is_right()), int(is_storing))
            step_s, moves_deadlines = await self._store.run(self._script, arguments)
            if step_s:
                event(_LOG, logging.WARNING, "the clock was set: durable messages keep their time", step_s=step_s)
            self._booted_s = booted_s
            self._moves_deadlines = bool(moves_deadlines)


def _booted_s() -> int:
    return round(time.time() - time.clock_gettime(_UPTIME))

"""Keeps the `keep` of messages that were accepted with a wrong clock, when that clock is corrected.

Setting the clock changes the Unix time of the machine's boot. So does the pause of a virtual machine, which must count
as time. Therefore a step moves only the deadlines that were made in this boot while no relay had confirmed the clock.
"""

import logging
import os
import time
from collections.abc import Callable
from enum import IntEnum
from pathlib import Path

from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.script import Script

STEP_S_MIN = 2
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")

_UPTIME = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)  # on macOS, the latter counts suspensions
_LOG = get_logger("durable")


class _Occasion(IntEnum):
    """Why the script runs. Until the next step, a run covers the lower occasions too."""

    READING = 0
    STORING = 1
    CONFIRMED = 2


class ClockSteps:
    """Keeps the stored deadlines in step with the clock. `script` is `clock_steps.lua`.

    Attributes:
        is_right: returns whether the clock agrees with a relay's.
    """

    def __init__(self, store: RetryingStore, script: Script, is_right: Callable[[], bool]) -> None:
        self.is_right = is_right
        self._store = store
        self._script = script
        self._booted_s = 0
        self._handled = _Occasion.READING
        try:
            self._boot = BOOT_ID.read_text().strip()
        except OSError:
            self._boot = os.urandom(16).hex()  # each start then counts as a boot

    def is_ready(self, *, is_storing: bool) -> bool:
        """Return whether `prepare` has nothing to do."""
        return abs(_booted_s() - self._booted_s) < STEP_S_MIN and self._occasion(is_storing) <= self._handled

    async def prepare(self, *, is_storing: bool) -> None:
        """Move the deadlines if the clock was set. No message may be appended meanwhile."""
        while not self.is_ready(is_storing=is_storing):
            booted_s = _booted_s()
            occasion = self._occasion(is_storing)
            if step_s := await self._store.run(self._script, (STEP_S_MIN, self._boot, booted_s, int(occasion))):
                event(_LOG, logging.WARNING, "the clock was set: durable messages keep their time", step_s=step_s)
            self._booted_s = booted_s
            self._handled = occasion

    def _occasion(self, is_storing: bool) -> _Occasion:
        if self.is_right():
            return _Occasion.CONFIRMED
        return _Occasion.STORING if is_storing else _Occasion.READING


def _booted_s() -> int:
    return round(time.time() - time.clock_gettime(_UPTIME))

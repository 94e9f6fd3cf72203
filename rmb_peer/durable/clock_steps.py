"""Detects that the machine's clock was set: that changes the Unix time of its boot, whereas a suspension does not.

The deadlines that this clock has made then move with it. Those from before the boot stay, since the step may be the
time for which the machine was off. They move too once another gateway has shown that the clock was right.
"""

import logging
import os
import time
from enum import IntEnum
from pathlib import Path

from rmb_peer.queues.retrying_store import RetryingStore
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.script import Script

STEP_S_MIN = 2
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")

_UPTIME = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)  # on macOS, the latter counts suspensions
_LOG = get_logger("durable")


class Use(IntEnum):
    """What is about to be done with deadlines. Gateways exchange messages only while their clocks agree."""

    READING = 0
    STORING = 1
    EXCHANGING = 2


class ClockSteps:
    """Keeps the stored deadlines in step with the clock. `script` is `clock_steps.lua`."""

    def __init__(self, store: RetryingStore, script: Script) -> None:
        self._store = store
        self._script = script
        self._booted_s = 0
        self._use = -1
        try:
            self._boot = BOOT_ID.read_text().strip()
        except OSError:
            self._boot = os.urandom(16).hex()  # each start then counts as a boot

    def is_ready(self, use: Use) -> bool:
        """Return whether `prepare` has nothing to do."""
        return use <= self._use and abs(_booted_s() - self._booted_s) < STEP_S_MIN

    async def prepare(self, use: Use) -> None:
        """Move the deadlines if the clock was set. No message may be appended meanwhile."""
        while not self.is_ready(use):
            booted_s = _booted_s()
            if step_s := await self._store.run(self._script, (STEP_S_MIN, self._boot, booted_s, int(use))):
                event(_LOG, logging.WARNING, "the clock was set: durable messages keep their time", step_s=step_s)
            self._booted_s = booted_s
            self._use = max(self._use, use)


def _booted_s() -> int:
    return round(time.time() - time.clock_gettime(_UPTIME))

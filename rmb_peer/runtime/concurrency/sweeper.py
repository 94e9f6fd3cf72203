"""Timers that free the memory of tables, also when no more traffic arrives. An empty table has no timer."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from rmb_peer.runtime.concurrency.ticks import until_tick_s

SWEEP_S = 60.0
IDLE_SWEEPS = 5


class Sweeper:
    """Calls `sweep` every `SWEEP_S` after `touch`, for as long as it returns that entries remain."""

    def __init__(self, sweep: Callable[[], bool]) -> None:
        self._sweep = sweep
        self._timer: asyncio.TimerHandle | None = None
        self._idle_sweeps = 0

    @classmethod
    def when_idle(cls, clear: Callable[[], None]) -> "Sweeper":
        """Return a sweeper that calls `clear` after `IDLE_SWEEPS` periods without `touch`."""

        def sweep() -> bool:
            if is_idle := sweeper._idle_sweeps > IDLE_SWEEPS:
                clear()
            return not is_idle

        sweeper = cls(sweep)
        return sweeper

    def touch(self) -> None:
        """Note that the table has a new entry."""
        self._idle_sweeps = 0
        if self._timer is None:
            self._schedule()

    def _schedule(self) -> None:
        with suppress(RuntimeError):  # without an event loop, only the table's size limit applies
            self._timer = asyncio.get_running_loop().call_later(until_tick_s(SWEEP_S), self._run)

    def _run(self) -> None:
        self._timer = None
        self._idle_sweeps += 1
        if self._sweep():
            self._schedule()

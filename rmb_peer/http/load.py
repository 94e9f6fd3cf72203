"""The limit on the requests that run at an HTTP service, with the rule for spare workers. No I/O."""

import asyncio
from collections import Counter
from contextlib import suppress

from rmb_peer.sdk.spare_slots import TWIN_SHARE


class Load:
    """Gives out workers in the order of the requests. A twin with many running requests gets no spare one."""

    def __init__(self, workers: int, spare_workers: int) -> None:
        self._free = {False: workers, True: spare_workers}
        self._share = max(1, spare_workers // TWIN_SHARE)
        self._running: Counter[int] = Counter()
        self._waiting: dict[asyncio.Future[bool], int] = {}

    async def enter(self, twin: int) -> bool:
        """Wait for a worker, and return whether it is a spare one."""
        turn: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._waiting[turn] = twin
        self._grant()
        try:
            return await turn
        except asyncio.CancelledError:
            self._waiting.pop(turn, None)
            with suppress(asyncio.CancelledError):  # it may just have got a worker
                self.leave(twin, turn.result())
            raise

    def leave(self, twin: int, is_spare: bool) -> None:
        """Free a worker."""
        self._free[is_spare] += 1
        self._running -= Counter({twin: 1})
        self._grant()

    def _grant(self) -> None:
        for turn, twin in list(self._waiting.items()):
            is_spare = not self._free[False]
            if not self._free[is_spare]:
                return
            if not turn.cancelled() and not (is_spare and self._running[twin] >= self._share):
                del self._waiting[turn]
                self._free[is_spare] -= 1
                self._running[twin] += 1
                turn.set_result(is_spare)

"""Removes requests from the services' lists when they expire, so that no service runs one after its caller's timeout.

Only the next expiry of each command is kept, in memory. The search at that time finds the one after it, so a service
that keeps up costs one search per lifetime.
"""

import asyncio
import math
import time
from collections.abc import Callable

from rmb_peer.queues import keys
from rmb_peer.queues.cancel_search import ListSearch, search_script, twin_of
from rmb_peer.queues.journal import Journal
from rmb_peer.queues.retrying_store import RetryingStore

LIST_SPARE_S = 1
"""Seconds for which a list outlives its last request, so that the search finds and counts that request."""


class OverdueSearch(ListSearch[None]):
    """The remover of expired requests."""

    def __init__(
        self,
        store: RetryingStore,
        refund: Callable[[str, int, int], None],
        journal: Journal,
        wall_clock: Callable[[], float] = time.time,
    ) -> None:
        """`refund` gets the list, sender and size of each removed request."""
        super().__init__(store)
        self._refund, self._journal, self._wall_clock = refund, journal, wall_clock
        self._script = search_script("overdue_search.lua", keys.EARLIER)
        self._due_s: dict[str, int] = {}

    def expect(self, command: str, ends_s: int) -> None:
        """Note that a request for `command`, which is in Redis by now, expires at this Unix time."""
        if ends_s < self._due_s.get(command, math.inf):
            self._due_s[command] = ends_s

    async def run(self) -> None:
        """Search what an earlier run has left, then remove requests as they expire, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.remove_everywhere(None))
            while True:
                await asyncio.sleep(1.01 - self._wall_clock() % 1)  # requests expire at whole seconds
                await self.sweep()

    async def sweep(self) -> None:
        """Search the commands of which a request has expired."""
        now_s = self._wall_clock()
        for command in [command for command, due_s in self._due_s.items() if due_s <= now_s]:
            del self._due_s[command]
            await self.remove(command, None, lambda: True)

    async def _step(self, at: int, place: tuple[str, ...], found: None) -> int:
        at, *rows = await self._store.run(self._script, (at, *place, int(self._wall_clock())))
        for *texts, number in rows:
            what, command, *request = (text.decode(errors="replace") for text in texts)
            if what == "due":
                self.expect(command, number)
            else:
                source, uid = request
                self._refund(place[1], twin_of(source), number)
                self._journal.note(uid, what, source=source, list=place[1])
        return at

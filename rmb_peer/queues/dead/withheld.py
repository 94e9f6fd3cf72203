"""Finds and requeues the dead letters that `departed.py` has made of requests."""

import time
from typing import NamedTuple

from rmb_peer.queues import keys
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.received.search import STEP_BYTES, STEP_ENTRIES, pause_after
from rmb_peer.queues.scripts import lua
from rmb_peer.store.script import Script


class Letter(NamedTuple):
    """A request without its payload. Letters sort by arrival. `sender` is the note from `DepartedRequests.store`."""

    order: str
    id: str
    sender: str
    source: str
    uid: str
    command: str
    ends_s: int
    is_durable: int


class WithheldLetters:
    """Short steps on the stream of dead letters."""

    def __init__(self, store: RetryingStore) -> None:
        self._store = store
        search = lua("withheld_search.lua")
        self._search = Script(search, (keys.DEAD,), (STEP_ENTRIES, STEP_BYTES))
        self._return = Script(lua("withheld_return.lua"), (keys.DEAD,))

    async def read(self) -> list[Letter]:
        """Return the letters that could run again, in order."""
        found = list[Letter]()
        after = b"0-0"
        while True:
            began_s = time.monotonic()
            last, *rows = await self._store.run(self._search, (after,))
            found += (Letter._make(cell.decode() if isinstance(cell, bytes) else cell for cell in row) for row in rows)
            if after == (after := last):
                return sorted(found)
            await pause_after(began_s)

    async def requeue(self, letter: Letter, guard: str) -> bool:
        """Atomically move a letter to its list, unless it is gone, or `guard` names a Redis key that is."""
        return bool(await self._store.run(self._return, (letter.id, keys.command_list(letter.command), guard)))

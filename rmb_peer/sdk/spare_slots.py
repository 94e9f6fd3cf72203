"""Spare workers, which keep a command available to other twins while one twin occupies all its regular workers.

They take requests out of order, so those of the busy twin stay in the command's list, under the gateway's quotas.
"""

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import Callable, Sequence

from redis.exceptions import OutOfMemoryError

from rmb_peer.protocol.shares import share_of
from rmb_peer.queues.received.formats import read_head
from rmb_peer.queues.received.search import STEP_BYTES, STEP_ENTRIES
from rmb_peer.queues.scripts import lua
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.sdk.leasing import Slot
from rmb_peer.sdk.request_reader import RequestReader
from rmb_peer.store.address import Command
from rmb_peer.store.client import StoreClient
from rmb_peer.store.script import KeyedScript

POLL_S = 0.1
"""Seconds between searches of the command's list. It is searched only while all regular workers are busy."""

PAUSE_FACTOR = 10
"""The pause after a search step, as a multiple of its duration, so that a long list takes little of Redis's time."""

TWIN_SHARE = 4
"""A twin gets a spare worker while it has fewer running requests than the spare workers divided by this, or none."""

_NAME_FIELD = b'"src_name":"'
_NAME_BYTES_MAX = 1024
_SEARCH = KeyedScript(lua("take_spare.lua"))


class Spares:
    """What the spare workers of one command share.

    Attributes:
        slots: the spare workers.
    """

    def __init__(self, regular: Sequence[Slot]) -> None:
        self._regular = regular
        self.slots: list[Slot] = []
        self._names: dict[int, str] = {}
        """The names of the twins with running requests. A name follows the payload, so it is searched only once."""

    @property
    def are_needed(self) -> bool:
        """Whether all regular workers are busy."""
        return all(slot.entry is not None for slot in self._regular)

    def busy_twins(self) -> list[bytes]:
        """Return the twin ids, and partners as `@acme`, that have too many running requests to get a spare worker."""
        known, self._names = self._names, {}
        running: Counter[int] = Counter()
        for slot in (*self._regular, *self.slots):
            if slot.entry and (head := read_head(slot.entry)) and (twin := head.twin):
                known[twin] = self._names[twin] = known[twin] if twin in known else _source_name(slot.entry)
                running[share_of(twin, known[twin])] += 1
        limit = len(self.slots) // TWIN_SHARE
        busy = {twin: name for twin, name in self._names.items() if running[share_of(twin, name)] >= limit}
        partners = {name[name.index("@") :] for name in busy.values() if "@" in name}
        return [str(one).encode() for one in (*busy, *partners)]


def _source_name(entry: bytes) -> str:
    if (start := entry.find(_NAME_FIELD)) < 0:
        return ""
    return entry[start + len(_NAME_FIELD) : start + _NAME_BYTES_MAX].partition(b'"')[0].decode(errors="replace")


class SpareReader(RequestReader):
    """Takes only the requests of twins with few running requests. It polls, so it needs no connection of its own."""

    def __init__(
        self,
        url: str,
        command: str,
        store: StoreClient,
        is_fresh: Callable[[], bool],
        stopping: asyncio.Event,
        spares: Spares,
    ) -> None:
        """Create the reader for the workers in `spares`."""
        super().__init__(url, command, store, is_fresh, stopping)
        self._spares = spares
        self._skipped = 0

    async def _move(self, names: list[str]) -> list[bytes | None]:
        began_s = time.monotonic()
        found: bytes | int = 0
        if self._spares.are_needed:
            values: Command = (STEP_ENTRIES, STEP_BYTES, self._skipped, *self._spares.busy_twins())
            with contextlib.suppress(OutOfMemoryError):  # the regular workers drain a full Redis
                found = await self._store.run_packed(_SEARCH.packed((self._queue, *names), values), _SEARCH.load)
        if isinstance(found, bytes):
            self._skipped = 0
            return [found]
        self._skipped = found
        step_s = min(time.monotonic() - began_s, POLL_S)
        await is_set_within(self._stopping, PAUSE_FACTOR * step_s + (0 if found else POLL_S))
        return [None]

"""The recent entries of a network's directory in memory, by channel, for the long polls of `feed`."""

import asyncio
from collections import OrderedDict
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from itertools import takewhile

from relay.directory.store import EVERY_CHANNEL, SITE_CHANNEL, DirectoryStore, Stored, StoredPage, first_page
from relay.registry.changes import ENTRIES_MAX


def _channels_of(entry: Stored) -> list[str]:
    key = entry.place.partition(" ")[2]
    return [EVERY_CHANNEL, entry.channel, *([SITE_CHANNEL + key] if key.isdigit() else [])]


class EntryFeed:
    """The entries after the change number `floor`, and the long polls that wait for the next one of their channels."""

    def __init__(self, store: DirectoryStore, size_max: int) -> None:
        """Keep at most `size_max` entries of `store`."""
        self.store = store
        self.floor = 0
        self._size_max = size_max
        self._channels: dict[str, OrderedDict[str, Stored]] = {}
        self._waiting: dict[str, set[asyncio.Event]] = {}

    async def read(self, after: int, until: int) -> list[Stored] | None:
        """Return the entries in Redis between two change numbers; `None` if they are too many to keep."""
        found: list[Stored] = []
        while after < until:
            if len(found) > self._size_max:
                return None
            entries, after, _ = await self.store.stored_page([EVERY_CHANNEL], after, until, ENTRIES_MAX)
            found += entries
        return found

    def add(self, entries: Iterable[Stored]) -> None:
        """Keep entries, which are in the order of their numbers, and wake the polls of their channels."""
        changed: set[str] = set()
        for entry in entries:
            for channel in _channels_of(entry):
                kept = self._channels.setdefault(channel, OrderedDict())
                kept[entry.place] = entry
                kept.move_to_end(entry.place)
                changed.add(channel)
            if len(self._channels[EVERY_CHANNEL]) > self._size_max:
                self._drop_oldest()
        for channel in changed:
            for woken in self._waiting.get(channel, ()):
                woken.set()

    def _drop_oldest(self) -> None:
        _, oldest = self._channels[EVERY_CHANNEL].popitem(last=False)
        self.floor = oldest.number
        for channel in _channels_of(oldest)[1:]:
            del self._channels[channel][oldest.place]
            if not self._channels[channel]:
                del self._channels[channel]

    def restart(self, floor: int) -> None:
        """Forget all entries."""
        self.floor = floor
        self._channels.clear()

    def page(self, channels: Collection[str], after: int, until: int) -> StoredPage:
        """Like `DirectoryStore.stored_page`; `after` must not be below `floor`."""
        found: list[Stored] = []
        for channel in channels:
            if kept := self._channels.get(channel):
                found += takewhile(lambda entry: entry.number > after, reversed(kept.values()))
        return first_page(sorted({entry for entry in found if entry.number <= until}), until, ENTRIES_MAX)

    @contextmanager
    def waking(self, channels: Collection[str], woken: asyncio.Event) -> Iterator[None]:
        """Within the block, set `woken` when one of the channels gets an entry."""
        for channel in channels:
            self._waiting.setdefault(channel, set()).add(woken)
        try:
            yield
        finally:
            for channel in channels:
                self._waiting[channel].remove(woken)
                if not self._waiting[channel]:
                    del self._waiting[channel]

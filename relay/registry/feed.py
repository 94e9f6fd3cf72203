"""Serves polls of the registry's change feed from memory, so that a poll costs no Redis command.

A process reads each change from Redis once. Most changes are *routine*: a new twin, or a daily prekey. A gateway can do
without them, because it caches a record for only five minutes, and they are neither sent to it nor end its long poll.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Collection
from contextlib import nullcontext, suppress
from itertools import takewhile
from typing import TYPE_CHECKING

import orjson

from relay.registry.changes import ENTRIES_MAX, Changes, ExclusionChange, is_routine
from relay.registry.reader import until_happened
from relay.registry.store import RegistryStore
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.concurrency.tasks import end_tasks

if TYPE_CHECKING:
    from relay.registry.entry_feed import EntryFeed

RECENT_MAX = 5_000
"""Number of changed records that a process keeps in memory, with and without the routine ones; about 3 MB each.

A poll for older changes is served from Redis.
"""

SWEEP_S = 5.0
"""Maximum seconds between two searches for long polls whose connection has closed."""

_PAGE = 500


class _Recent:
    """The latest change of each twin after the change number `floor`, and the long polls that wait for the next one."""

    def __init__(self) -> None:
        self.floor = 0
        self.entries: OrderedDict[int, tuple[int, bytes]] = OrderedDict()
        self.waiting: dict[asyncio.Event, Callable[[], bool]] = {}

    def add(self, twin_id: int, number: int, record: bytes) -> None:
        self.entries[twin_id] = number, record
        self.entries.move_to_end(twin_id)
        if len(self.entries) > RECENT_MAX:
            _, (self.floor, _) = self.entries.popitem(last=False)

    def after(self, number: int) -> list[tuple[int, int, bytes]]:
        """Return the twin id, number and JSON of each change after `number`, oldest first."""
        newest = takewhile(lambda item: item[1][0] > number, reversed(self.entries.items()))
        return [(twin_id, *entry) for twin_id, entry in newest][::-1]

    def restart(self, floor: int) -> None:
        self.floor = floor
        self.entries.clear()

    def wake(self) -> None:
        for woken in self.waiting:
            woken.set()


class ChangeFeed:
    """The recent changes of a registry, in memory. Any method may raise `RegistryUnavailable`.

    The copy is trusted while the store's `watch` runs and has reported no change. Otherwise a poll updates it first.
    """

    def __init__(self, store: RegistryStore, *, entries: "EntryFeed | None" = None) -> None:
        """Follow `store`, and with `entries` also the directory of its network."""
        self._entries = entries
        self._store = store
        self._name = ""
        self._last = 0
        self._all = _Recent()
        self._essential = _Recent()
        self._excluded = _Recent()
        self._outdated = asyncio.Event()
        self._outdated.set()
        self._failed = False
        self._updating: asyncio.Task[RegistryUnavailable | None] | None = None
        self._following: asyncio.Task[None] | None = None
        self._closed = False

    @property
    def waiting(self) -> int:
        """The number of long polls in progress."""
        return len(self._all.waiting) + len(self._essential.waiting)

    async def poll(
        self,
        after: int | None,
        limit: int,
        *,
        routine: bool,
        wait_s: float,
        is_gone: Callable[[], bool],
        excluded: bool = False,
        channels: Collection[str] = (),
    ) -> Changes:
        """Return the changes after a number, as `RegistryStore.changes` does.

        Args:
            after: `next` of the previous page; `None` to get only the current number.
            limit: the maximum number of twins.
            routine: false allows leaving out routine changes. `after` must then come from a page that was not full.
            wait_s: how long to wait for a change if there is none.
            is_gone: returns whether the client has disconnected.
            excluded: whether to include the changes of exclusions.
            channels: the channels of the directory whose entries to include.
        """
        recent = self._all if routine else self._essential
        clock = asyncio.get_running_loop().time
        until_s = clock() + wait_s
        while True:
            changes = await self._page(recent, after, limit, excluded, channels)
            if self._store.is_cut_off and after is not None and not _has_news(changes):
                raise RegistryUnavailable(
                    "this relay is cut off from its px cluster, and may miss changes: ask another"
                )
            left_s = until_s - clock()
            if after is None or _has_news(changes) or self._closed or left_s <= 0 or is_gone():
                return changes
            if self._following is None:
                self._following = asyncio.create_task(self._follow())
            woken = asyncio.Event()
            recent.waiting[woken] = is_gone
            if excluded:
                self._excluded.waiting[woken] = is_gone
            try:
                with self._entries.waking(channels, woken) if self._entries else nullcontext():
                    await until_happened(left_s, woken)
            finally:
                del recent.waiting[woken]
                self._excluded.waiting.pop(woken, None)
            if self._closed or self._name != changes.feed:
                return Changes(self._name, after, [])

    async def close(self) -> None:
        """Complete all long polls, and hold no further ones."""
        self._closed = True
        self._wake_all()
        await end_tasks([task for task in (self._following, self._updating) if task is not None])

    async def _stored(self, after: int | None, limit: int, excluded: bool, channels: Collection[str]) -> Changes:
        """Read a page from Redis: the entries last, so that none up to the page's end is missing."""
        page = await self._store.changes(after, limit, excluded=excluded)
        if after is None or page.restored or not (channels and self._entries):
            return page
        return page.with_entries(await self._entries.store.stored_page(channels, after, page.end, ENTRIES_MAX))

    async def _page(
        self, recent: _Recent, after: int | None, limit: int, excluded: bool, channels: Collection[str]
    ) -> Changes:
        if self._closed:
            return await self._stored(after, limit, excluded, channels)
        if self._updating is not None:  # that read may have begun before the latest change
            await self._update()
        if self._failed or self._outdated.is_set() or not self._store.watched or (after or 0) > self._last:
            await self._update()
        if after is None:
            return Changes(self._name, self._last, [])
        floor = self._floor(recent, excluded, channels)
        if not floor <= after <= self._last or after == 0 < self._last:  # from 0, omit twins that were deleted
            stored = await self._stored(after, limit, excluded, channels)
            if _has_news(stored) or stored.feed != self._name:
                return stored
            if floor != self._floor(recent, excluded, channels):
                return await self._page(recent, after, limit, excluded, channels)
            after = max(after, floor)
        found = recent.after(after)
        following = found[limit - 1][1] if len(found) > limit else max(after, self._last)
        page = Changes(self._name, following, [record for _, _, record in found[:limit]], more=len(found) > limit)
        if excluded:
            exclusions = [ExclusionChange(*one) for one in self._excluded.after(after) if one[1] <= following]
            page = page.with_excluded(exclusions)
        return page.with_entries(self._entries.page(channels, after, page.next)) if channels and self._entries else page

    def _floor(self, recent: _Recent, excluded: bool, channels: Collection[str]) -> int:
        of_entries = self._entries.floor if channels and self._entries else 0
        return max(recent.floor, self._excluded.floor if excluded else 0, of_entries)

    async def _follow(self) -> None:
        """Read each change as soon as it is reported, and end the long polls of clients that have disconnected."""
        clock = asyncio.get_running_loop().time
        sweep_at_s = clock() + SWEEP_S
        while self.waiting:
            await until_happened(sweep_at_s - clock(), self._outdated)
            if self._failed or self._outdated.is_set():
                with suppress(RegistryUnavailable):  # the woken polls report it
                    await self._update()
            if self._store.is_cut_off:
                self._wake_all()
            if clock() >= sweep_at_s:
                sweep_at_s = clock() + SWEEP_S
                for woken, is_gone in (self._all.waiting | self._essential.waiting).items():
                    if is_gone():
                        woken.set()
        self._following = None

    async def _update(self) -> None:
        """Read the new changes from Redis. Concurrent callers share one read."""
        if self._updating is None:
            self._updating = asyncio.create_task(self._try_read())
        updating = self._updating
        await asyncio.wait([updating])
        if not updating.cancelled() and (error := updating.result()) is not None:
            raise RegistryUnavailable(error.detail)

    async def _try_read(self) -> RegistryUnavailable | None:
        self._outdated = self._store.next_change
        self._failed = False
        try:
            await self._read()
        except RegistryUnavailable as error:
            self._failed = True
            self._wake_all()
            return error
        finally:
            self._updating = None
        return None

    async def _read(self) -> None:
        """Read up to the latest change, and only then show the result, because a full page is no consistent state."""
        changes = await self._store.changes(self._last if self._name else None, _PAGE, excluded=True)
        found: list[tuple[int, int, bytes, bool]] = []
        excluded: list[ExclusionChange] = []
        while changes.feed == self._name and len(found) + len(excluded) <= RECENT_MAX:
            excluded += changes.excluded
            marks = await self._store.prekey_marks([twin_id for twin_id, _ in changes.numbers])
            for (twin_id, number), record, mark in zip(changes.numbers, changes.records, marks, strict=True):
                found.append((twin_id, number, record, is_routine(record, mark, self._last)))
            if not changes.more:
                if self._entries is not None:
                    if (entries := await self._entries.read(self._last, changes.end)) is None:
                        break
                    self._entries.add(entries)
                self._add(found, changes.end)
                self._add_excluded(excluded)
                return
            changes = await self._store.changes(changes.next, _PAGE, excluded=True)
        if self._name:  # the feed was reset, or too much has changed
            changes = await self._store.changes(None, _PAGE)
        self._name = changes.feed
        self._last = changes.next
        for recent in (self._all, self._essential, self._excluded):
            recent.restart(self._last)
        if self._entries is not None:
            self._entries.restart(self._last)
        self._wake_all()

    def _add(self, found: list[tuple[int, int, bytes, bool]], last: int) -> None:
        self._last = last
        for twin_id, number, record, routine in found:
            self._all.add(twin_id, number, record)
            if not routine:
                self._essential.add(twin_id, number, record)
            elif (earlier := self._essential.entries.get(twin_id)) is not None:
                self._essential.entries[twin_id] = earlier[0], record
        if found:
            self._all.wake()
        if not all(routine for *_, routine in found):
            self._essential.wake()

    def _add_excluded(self, excluded: list[ExclusionChange]) -> None:
        for twin_id, number, entry in excluded:
            self._excluded.add(twin_id, number, entry)
            if orjson.loads(entry)["state"] == "deleted":
                for recent in (self._all, self._essential):
                    if recent.entries.get(twin_id, (number,))[0] < number:
                        del recent.entries[twin_id]
        if excluded:
            self._excluded.wake()

    def _wake_all(self) -> None:
        self._all.wake()
        self._essential.wake()


def _has_news(changes: Changes) -> bool:
    return bool(changes.records or changes.excluded or changes.entries or changes.more or changes.restored)

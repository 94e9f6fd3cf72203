"""Finds a sender's dead letters by key, so that no retry revives a message that was cancelled or replaced since."""

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from rmb_peer.durable.scripts import lua
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.keys import DEAD
from rmb_peer.queues.records.journal import Journal
from rmb_peer.store.script import Script

_START = b"0-0"


class KeyedLetter(NamedTuple):
    """`site` is the destination as its program wrote it. `checks_key` is empty if a retry bypasses the key."""

    id: str
    uid: str
    site: str
    command: str
    ending: str
    checks_key: str


class KeyedLetters:
    """An index in memory, which only a site that cancels, replaces or looks up by key ever builds."""

    def __init__(self, store: RetryingStore, journal: Journal) -> None:
        self._store = store
        self._journal = journal
        self._read = Script(lua("keyed_letters.lua"), (DEAD,))
        self._purge = Script(lua("dead_remove.lua"), (DEAD,), ("", 0))
        self._by_key: dict[bytes, list[KeyedLetter]] = {}
        self._count = 0
        self._last = _START
        self._reading = asyncio.Lock()

    async def refresh(self) -> None:
        """Read the new letters. If most of the known ones are gone, read all; the old index serves meanwhile."""
        async with self._reading:
            is_outdated = self._count > 2 * await self._store.call(("XLEN", DEAD))
            start, count = (_START, 0) if is_outdated else (self._last, self._count)
            new = []
            while (page := await self._store.run(self._read, (start,)))[0] != start:
                start = page[0]
                new += page[1:]
            if is_outdated:
                self._by_key = {}
            self._last, self._count = start, count + len(new)
            for key, *fields in new:
                letter = KeyedLetter._make(field.decode(errors="replace") for field in fields)
                self._by_key.setdefault(key, []).append(letter)

    def with_key(self, key: bytes) -> Sequence[KeyedLetter]:
        """Return the letters with this key as of the last `refresh`. Some may be gone."""
        return self._by_key.get(key, ())

    async def exists(self, letter: KeyedLetter) -> bool:
        """Check in Redis that a letter is still there. A retry or a deletion removes it."""
        return bool(await self._store.call(("XRANGE", DEAD, letter.id, letter.id)))

    async def delete(self, letter: KeyedLetter, reason: str) -> bool:
        """Delete a letter, and return whether it still existed."""
        _, _, _, *deleted = await self._store.run(self._purge, (letter.id,))
        if deleted:
            self._journal.note(letter.uid, "cancelled", twin=letter.site, text=reason)
        return bool(deleted)

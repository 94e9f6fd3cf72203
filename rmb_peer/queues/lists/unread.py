"""Finds reply lists that no program reads, reports them, and deletes them if `--unread-age` says so.

A slow scan finds the lists, so a response that is read costs nothing. Ages are observed, because a response's own
timestamp is by another clock and does not say when it arrived.
"""

import asyncio
import logging
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from rmb_peer.queues import keys
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.lists.service_lists import SCAN_COUNT
from rmb_peer.queues.scripts import lua
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.script import Script

EVERY_S = 10.0
UNREAD_S = 30.0
"""Seconds between scans, and for which a list's oldest response must stay until the list is reported."""

LISTS_MAX = 10_000
"""Maximum number of lists that are followed at once."""

PAUSE_FACTOR = 50
"""The pause after a step of the scan, as a multiple of its duration."""

_OTHER_LISTS = keys.OWN_PREFIX.encode(), keys.SYSTEM_PREFIX.encode()
_LOG = get_logger("queues")


class _Seen(NamedTuple):
    length: int = 0
    oldest: bytes = b""
    state: bytes = b""
    oldest_since_s: float = 0
    state_since_s: float = 0


class UnreadResponses:
    """The watcher of reply lists."""

    def __init__(self, store: RetryingStore, age_s_max: int, clock: Callable[[], float] = time.monotonic) -> None:
        """A list is deleted when it has not changed for `age_s_max` seconds; never if that is 0."""
        self._store = store
        self._age_s_max = age_s_max
        self._clock = clock
        self._script = Script(lua("unread.lua"), (), ())
        self._seen: dict[bytes, _Seen] = {}
        self._unread: list[int] = []
        self._deleted = 0

    def status(self) -> dict[str, Any]:
        """Return the numbers of unread responses and of their lists, and of the responses deleted since the start."""
        return {"responses": sum(self._unread), "lists": len(self._unread), "deleted": self._deleted}

    async def run(self) -> None:
        """Scan until cancelled."""
        while True:
            await asyncio.sleep(EVERY_S)
            await self.scan()

    async def scan(self) -> None:
        """Look at every list once."""
        cursor = 0
        deleted = self._deleted
        seen = dict[bytes, _Seen]()
        while True:
            began_s = time.monotonic()
            cursor, names = await self._store.call(("SCAN", cursor, "COUNT", SCAN_COUNT, "TYPE", "list"))
            for name in names:
                if not name.startswith(_OTHER_LISTS) and (one := await self._look_at(name)):
                    seen[name] = one
            if int(cursor) == 0 or len(seen) >= LISTS_MAX:
                break
            await asyncio.sleep(min(EVERY_S, PAUSE_FACTOR * (time.monotonic() - began_s)))
        unread = [queue.length for queue in seen.values() if self._clock() - queue.oldest_since_s >= UNREAD_S]
        if unread and not self._unread:
            event(_LOG, logging.WARNING, "responses are not being read; see `rmb-peer queues`", lists=len(unread))
        if self._deleted > deleted:
            event(_LOG, logging.INFO, "deleted unread responses (--unread-age)", count=self._deleted - deleted)
        self._seen = seen
        self._unread = unread

    async def _look_at(self, name: bytes) -> _Seen | None:
        last = self._seen.get(name, _Seen())
        now_s = self._clock()
        expired = last.state if 0 < self._age_s_max <= now_s - last.state_since_s else b""
        if not (found := await self._store.run(self._script, (name, expired))):
            return None
        length, oldest, state = found
        if expired and state == expired:
            self._deleted += length
            return None
        oldest_since_s = last.oldest_since_s if oldest == last.oldest else now_s
        return _Seen(length, oldest, state, oldest_since_s, last.state_since_s if state == last.state else now_s)

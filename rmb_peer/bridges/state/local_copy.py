"""A copy in `data` of the positions in Redis, from which a bridge continues if it gets another Redis, or none."""

import asyncio
import logging
from pathlib import Path

from rmb_peer.bridges.state.former_stores import follow, is_own
from rmb_peer.bridges.state.positions import (
    FILE,
    NOT_SHARED,
    SAVED_BY,
    STATUS_EVERY_S,
    FilePositions,
    Positions,
    load_all,
)
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.library import AWAY

_LOG = get_logger("bridge")


class LocalCopy:
    """Copies the positions of the bridge `author` from `in_redis` to the directory `data`."""

    def __init__(self, in_redis: Positions, data: Path, author: bytes) -> None:
        self._in_redis = in_redis
        self._path = data / FILE
        self._author = author
        self._copied: dict[str, str] = {}
        self._has_warned = False

    async def run(self, stop: asyncio.Event) -> None:
        """Update the copy periodically, until `stop` is set."""
        while not await is_set_within(stop, STATUS_EVERY_S):
            await self.update()

    async def update(self) -> None:
        """Copy what has changed. A bridge with Redis also runs without a usable directory, so that is only logged."""
        try:
            saved = await asyncio.wait_for(load_all(self._in_redis), STATUS_EVERY_S)
        except (*AWAY, TimeoutError):  # the status shows an outage
            return
        values = {name: text for name, text in saved.items() if name not in NOT_SHARED}
        if values == self._copied:
            return
        try:
            await self._write(values)
        except (OSError, ValueError) as error:
            self._warn(str(error))
        else:
            self._copied = values

    async def _write(self, values: dict[str, str]) -> None:
        file = await asyncio.to_thread(FilePositions, self._path)
        if await is_own(file, self._author):
            await follow(file, values | {SAVED_BY: self._author.hex()})
        else:
            self._warn(f"{self._path} was saved with another key: remove it, or give each bridge its own `data`")

    def _warn(self, reason: str) -> None:
        if not self._has_warned:
            event(_LOG, logging.WARNING, "cannot keep a copy of the positions in the data directory", reason=reason)
        self._has_warned = True

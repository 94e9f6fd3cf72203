"""A gateway's copy of its pins in a file, for a Redis that has lost them while the gateway was down.

The file and Redis both have the number of the last save. If that in Redis is lower, the file's missing pins are put
back. Otherwise Redis decides, because `rmb-peer twin accept` changes only Redis.

The file also has the note that the gateway is closed to own sites.
"""

import asyncio
import json
import logging
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.known_twins import KNOWN_TWINS
from rmb_peer.registry.pin_copy import OnWrite
from rmb_peer.registry.pin_tables import RedisPinTable, storage
from rmb_peer.runtime.concurrency.tasks import end_tasks, finish, is_set_within
from rmb_peer.runtime.files.output_files import replacing
from rmb_peer.runtime.logs import event, get_logger

if TYPE_CHECKING:
    from rmb_peer.registry.persistent_cache import Call

TABLES = tuple(KNOWN_TWINS + end for end in ("", ":names", ":aliases"))
SAVES = f"{KNOWN_TWINS}:saves"

LOOK_S = 300.0
"""Seconds between looks for changes by other programs. The gateway's own changes are saved at once."""

_PAUSE_FACTOR = 50
_ACCESS_S_MAX = 30.0
_LAST_SAVE_S_MAX = 1.0
_LOG = get_logger("registry")

_Tables = dict[str, dict[str, str]]


class PinFile:
    """The file, and the task that keeps it up to date.

    Attributes:
        closed: the commands that are closed to own sites, as `ClosedCommands.text` gives them.
    """

    def __init__(self, path: Path, call: "Call") -> None:
        self._changed = asyncio.Event()
        self._path = path
        self._call = call
        self._saves, self._tables, self.closed = _read(path)
        self._saved_closed = self.closed
        self._failure = ""

    @asynccontextmanager
    async def following(self) -> AsyncIterator[OnWrite]:
        """Put back lost pins, and save them during the block. Yield the function that `PinCopy.open` needs."""
        with suppress(RegistryUnavailable):  # each save tries again
            await self._restore()
        saving = asyncio.create_task(self._run())
        try:
            yield self._note_write
        finally:
            await finish(self._save_last(saving), _LAST_SAVE_S_MAX)  # a gateway that stops may cancel this repeatedly

    def keep_closed(self, text: str) -> None:
        """Save another value of `closed`."""
        if text != self.closed:
            self.closed = text
            self._changed.set()

    def _note_write(self, key: str) -> None:
        if key in TABLES:
            self._changed.set()

    async def _save_last(self, saving: "asyncio.Task[None]") -> None:
        await end_tasks([saving])
        with suppress(TimeoutError):
            async with asyncio.timeout(_LAST_SAVE_S_MAX):
                await self._save()

    async def _restore(self) -> None:
        """Put back the pins that Redis has lost. Raises `RegistryUnavailable`."""
        async with storage("the pinned keys", _ACCESS_S_MAX):
            if await self._saves_in_redis() >= self._saves:
                return
            restored = 0
            for key, table in self._tables.items():
                stored = await RedisPinTable(self._call, key).matching("*")
                if missing := {field: value for field, value in table.items() if field not in stored}:
                    await RedisPinTable(self._call, key).put_many(missing)
                    restored += len(missing)
            await self._call("SET", SAVES, self._saves)
        if restored:
            event(_LOG, logging.WARNING, "put back pins that Redis had lost", pins=restored, file=str(self._path))

    async def _run(self) -> None:
        """Save the pins after each change, until cancelled. Many pins are saved less often."""
        while True:
            self._changed.clear()
            began_s = time.monotonic()
            await self._save()
            await asyncio.sleep(min(LOOK_S, _PAUSE_FACTOR * (time.monotonic() - began_s)))
            await is_set_within(self._changed, LOOK_S)

    async def _save(self) -> None:
        """Write the pins in Redis to the file if they differ. A failure is logged, and leaves the file as it is."""
        with suppress(RegistryUnavailable):  # the outage is logged elsewhere
            await self._restore()
            async with storage("the pinned keys", _ACCESS_S_MAX):
                tables = {key: await self._table(key) for key in TABLES}
                saves = await self._saves_in_redis() + 1
                differs = (tables, self.closed) != (self._tables, self._saved_closed)
                if saves > self._saves and differs and await self._write(saves, tables, self.closed):
                    await self._call("SET", SAVES, saves)

    async def _table(self, key: str) -> dict[str, str]:
        found = await RedisPinTable(self._call, key).matching("*")
        return {field: value.decode(errors="replace") for field, value in found.items()}

    async def _saves_in_redis(self) -> int:
        stored = await self._call("GET", SAVES)
        return int(stored) if stored and stored.isdigit() else 0

    async def _write(self, saves: int, tables: _Tables, closed: str) -> bool:
        def write() -> None:
            with replacing(self._path) as part:
                part.write_text(json.dumps({"saves": saves, "tables": tables, "closed": closed}), encoding="utf-8")

        try:
            await asyncio.to_thread(write)
        except OSError as error:
            if self._failure != str(error.strerror):
                event(_LOG, logging.INFO, "pins are kept only in Redis", file=str(self._path), reason=error.strerror)
            self._failure = str(error.strerror)
            return False
        self._saves, self._tables, self._saved_closed, self._failure = saves, tables, closed, ""
        return True


def _read(path: Path) -> tuple[int, _Tables, str]:
    try:
        saved = json.loads(path.read_bytes())
        tables = {key: {field: str(value) for field, value in saved["tables"][key].items()} for key in TABLES}
        return int(saved["saves"]), tables, str(saved.get("closed", ""))
    except FileNotFoundError:
        pass
    except (OSError, ValueError, LookupError, TypeError, AttributeError, OverflowError) as error:
        event(_LOG, logging.WARNING, "the saved pins are unusable, and are replaced", file=str(path), reason=str(error))
    return 0, {key: {} for key in TABLES}, ""

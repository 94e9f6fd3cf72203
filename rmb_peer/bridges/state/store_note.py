"""A note in `data` that names the Redis with the positions, so that a bridge notices a change of `redis`."""

import asyncio
import json
import logging
from contextlib import suppress
from pathlib import Path

from rmb_peer.bridges.state.positions import KEY, SAVED_BY, Positions
from rmb_peer.runtime.files.git_ignore import make_ignored_directory
from rmb_peer.runtime.files.output_files import replacing
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.url import public_url

FILE = "bridge-store.json"

REMEDY = f"stop the bridge, and set `redis` back or copy the hash {KEY} to the new Redis; or restart it to accept that"

_LOG = get_logger("bridge")


def left_behind_text(former: str) -> str:
    """Describe what follows if the positions have stayed in the Redis `former`."""
    return (
        f"the positions were left in {former}, so unless `data` has a current copy of them, messages can be repeated, "
        'or missed with `start = "new"`'
    )


class StoreNote:
    """The note of a bridge that now uses `redis_url`. An empty address stands for the file in `data`."""

    def __init__(self, data: Path, redis_url: str | None) -> None:
        self._path = data / FILE
        self._address = "" if redis_url is None else public_url(redis_url)

    async def left_in(self, positions: Positions) -> str:
        """Return the Redis in which the last start has left the positions, or the next will. Empty if there is none."""
        noted, left = await asyncio.to_thread(self._read)
        return left if noted == self._address else await self._unless_moved(noted, positions)

    async def record_start(self, positions: Positions) -> str:
        """Note the present store, and return the Redis that this start leaves the positions in, if any.

        Call this before `SAVED_BY` is saved.
        """
        before = await asyncio.to_thread(self._read)
        noted, _ = before
        left = "" if noted == self._address else await self._unless_moved(noted, positions)
        if left:
            event(_LOG, logging.WARNING, "the positions were left in another Redis", redis=left)
        if before != (self._address, left):
            await asyncio.to_thread(self._write, left)
        return left

    async def _unless_moved(self, former: str, positions: Positions) -> str:
        is_moved = self._address and await positions.load(SAVED_BY) is not None
        return "" if is_moved else former

    def _read(self) -> tuple[str, str]:
        with suppress(OSError, ValueError, LookupError, TypeError):
            note = json.loads(self._path.read_bytes())
            return str(note["redis"]), str(note["left"])
        return "", ""

    def _write(self, left: str) -> None:
        with suppress(OSError):  # a bridge with Redis runs without a writable directory
            make_ignored_directory(self._path.parent)
            with replacing(self._path, 0o666) as new:
                new.write_text(json.dumps({"redis": self._address, "left": left}), encoding="utf-8")

"""The problems of a site's files: those that no message has, and a disk that is full or fails."""

import asyncio
import math
import os
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from rmb_peer.durable.files.folder import CHANGED, Folder
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.keys import FILES
from rmb_peer.runtime.concurrency.ticks import next_tick
from rmb_peer.runtime.problems import Problem, Severity

OLD_S = 3600
"""Seconds for which a file must have lain unchanged in its directory."""

LOOK_S = 600
LOOK_AGAIN_S = 15
"""Seconds between the looks at the directories, and the same while they have such files."""

CHECK_S = 10
"""Seconds between the checks of the directories themselves."""

NAMES_MAX = 3

_SEND_AGAIN = "send them again, or delete them"


class FileProblems:
    """Looks for files that the gateway never deletes, and for broken directories."""

    def __init__(self, folder: Folder, store: RetryingStore) -> None:
        self._folder = folder
        self._store = store
        self._unclaimed: list[Problem] = []

    def problems(self) -> Iterator[Problem]:
        """Yield the present problems."""
        yield from self._unclaimed
        yield from self._folder.troubles.problems()

    async def keep_checking(self) -> None:
        """Check until cancelled."""
        while True:
            await next_tick(CHECK_S)
            await self.check()

    async def check(self) -> None:
        """Create missing directories again, and note whether files can be stored."""
        try:
            await asyncio.to_thread(self._folder.check)
        except OSError as error:
            self._folder.troubles.note_error("checking", error)
        else:
            self._folder.troubles.end("checking")

    async def run(self) -> None:
        """Look until cancelled."""
        while True:
            await self.look(time.time())
            await asyncio.sleep(LOOK_AGAIN_S if self._unclaimed else LOOK_S)

    async def look(self, now_s: float) -> None:
        """Find the files that are old at the Unix time `now_s`, and that no message has."""
        folder = self._folder
        unsent = await asyncio.to_thread(_old_files, now_s, folder.out)
        if unknown := await asyncio.to_thread(_old_files, now_s, folder.held, folder.received):
            unknown -= set(map(os.fsdecode, await self._store.call(("HVALS", FILES))))
        if unknown:  # the sweeper may have deleted a file and its field since the listing
            unknown &= await asyncio.to_thread(_old_files, now_s, folder.held, folder.received)
        changed = {one for one in await asyncio.to_thread(_old_files, math.inf, folder.held) if one.endswith(CHANGED)}
        unknown -= changed
        cases = (
            (changed, "they changed after they were sent, so a worker may have got only a part", _SEND_AGAIN),
            (unsent, "no accepted message has named them", _SEND_AGAIN),
            (unknown, "Redis does not know them, as after a restore", "save those that you need, and delete them"),
        )
        self._unclaimed = [
            Problem("files_unclaimed", Severity.WARNING, _cause(folder.root, places, why), remedy)
            for places, why, remedy in cases
            if places
        ]


def _cause(root: Path, places: set[str], why: str) -> str:
    names = ", ".join(map(repr, sorted(places)[:NAMES_MAX])) + (", …" if len(places) > NAMES_MAX else "")
    return f"Files stay in {root}, because {why}: {len(places)} ({names})"


def _old_files(now_s: float, *directories: Path) -> set[str]:
    """Return paths within the `Folder`. A file that was moved there keeps its modification time, but not its ctime."""
    places = set()
    for directory in directories:
        with suppress(OSError), os.scandir(directory) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):
                    if entry.stat(follow_symlinks=False).st_ctime < now_s - OLD_S:
                        places.add(f"{directory.name}/{entry.name}")
    return places

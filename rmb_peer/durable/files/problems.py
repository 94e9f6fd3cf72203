"""The problems of a site's files: those that no message has, and a disk that makes files wait."""

import asyncio
import os
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from rmb_peer.durable import keys
from rmb_peer.durable.files.folder import Folder
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.runtime.problems import Problem, Severity

OLD_S = 3600
"""Seconds for which a file must have lain unchanged in its directory."""

LOOK_S = 600
LOOK_AGAIN_S = 15
"""Seconds between the looks at the directories, and the same while they have such files."""

NO_ROOM_S = 120
"""Seconds for which a file counts as waiting for room. Its sender tries again sooner."""

NAMES_MAX = 3


class FileProblems:
    """Looks for files that the gateway never deletes."""

    def __init__(self, folder: Folder, store: RetryingStore) -> None:
        self._folder = folder
        self._store = store
        self._unclaimed: list[Problem] = []

    def problems(self) -> Iterator[Problem]:
        """Yield the present problems."""
        yield from self._unclaimed
        if time.monotonic() < self._folder.lacked_room_at_s + NO_ROOM_S:
            cause = f"Files wait at their senders, because there is no room for them in {self._folder.root}"
            remedy = "let the workers finish the received files, retry or purge dead letters, or enlarge the disk"
            yield Problem("files_without_room", Severity.WARNING, cause, remedy)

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
            unknown -= set(map(os.fsdecode, await self._store.call(("HVALS", keys.FILES))))
        if unknown:  # the sweeper may have deleted a file and its field since the listing
            unknown &= await asyncio.to_thread(_old_files, now_s, folder.held, folder.received)
        cases = (
            (unsent, "no accepted message has named them", "send them again, or delete them"),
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

"""Reloading of files when they change.

Changes of inode, size or modification time are detected by polling, which works on every file system. If the new files
are unusable, the old content stays in effect and one line is logged per change.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from pathlib import Path

from rmb_peer.protocol.errors import LocalError
from rmb_peer.runtime.logs import event, get_logger

LOOK_EVERY_S = 3.0
"""Seconds between checks for changes to the files of a `WatchedFiles` group. A change causes a reload.

A check takes microseconds.
"""

_LOG = get_logger("relay")
_Stamp = tuple[int, int, int] | None


class WatchedFiles:
    """A group of files that is reloaded when any of them changes."""

    def __init__(self, what: str, files: Sequence[Path], read: Callable[[], None]) -> None:
        """Start watching files that have already been loaded in their current state.

        Args:
            what: a description of their content, for the log.
            files: their paths.
            read: loads them, or raises `LocalError` and changes nothing; called in a thread.
        """
        self._what = what
        self._files = tuple(files)
        self._read = read
        self._seen = self._stamps()

    async def run(self) -> None:
        """Poll this group of files, and reload all of them whenever one changes. Runs until cancelled."""
        while True:
            await asyncio.sleep(LOOK_EVERY_S)
            await self.look()

    async def look(self) -> None:
        """Reload all files of this group if any of them has changed since the last check."""
        stamps = await asyncio.to_thread(self._stamps)
        if stamps != self._seen:
            self._seen = stamps
            await self.reload()

    async def reload(self) -> bool:
        """Reload all files of this group, even if none has changed; return whether that succeeded.

        On failure, an error is logged and the previous content stays in effect.
        """
        try:
            await asyncio.to_thread(self._read)
        except LocalError as error:
            event(_LOG, logging.ERROR, f"{self._what}: reload failed, keeping the previous version", reason=str(error))
            return False
        event(_LOG, logging.INFO, f"{self._what}: reloaded", files=[str(path) for path in self._files])
        return True

    def _stamps(self) -> tuple[_Stamp, ...]:
        return tuple(_stamp(path) for path in self._files)


def _stamp(path: Path) -> _Stamp:
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns

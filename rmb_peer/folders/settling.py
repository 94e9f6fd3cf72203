"""Finds the files of a folder that have stopped changing. It polls, because inotify misses writers on a share."""

import os
import stat
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from rmb_peer.folders.names import Ignored, is_temporary

EMPTY_FACTOR = 10
"""An empty file must stay the same for this many times as long: many scanners create it long before its first page."""

RETRY_S = 60.0
"""Further seconds for which a file that cannot be sent waits, unless it changes."""

ABANDONED_S = 24 * 3600


class Version(NamedTuple):
    """What shows that a file has changed. A rename changes only the last attribute."""

    inode: int
    size_bytes: int
    modified_ns: int
    changed_ns: int

    @classmethod
    def of(cls, status: os.stat_result) -> "Version":
        """Return that of a file."""
        return cls(status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)

    def is_still_at(self, path: Path) -> bool:
        """Return whether a path has this content. Some file systems give a renamed file another inode."""
        try:
            status = path.lstat()
        except FileNotFoundError:
            return False
        return stat.S_ISREG(status.st_mode) and Version.of(status)[1:3] == self[1:3]


@dataclass(slots=True)
class Listing:
    """What one look has found, by the names within the folder.

    Attributes:
        ignored: the number of entries that are never sent.
        abandoned: those that have had a temporary name for a day.
        closed: why a directory is not read.
    """

    files: dict[str, Version] = field(default_factory=dict)
    ignored: int = 0
    abandoned: list[str] = field(default_factory=list)
    closed: dict[str, str] = field(default_factory=dict)


def look(root: Path, start: str, ignored: Ignored, left_out: os.stat_result | None, found: Listing) -> None:
    """Add what is below `start`, which is empty or ends with a slash, except the directory `left_out`. This blocks.

    Raises:
        OSError: `start` cannot be read.
    """
    directories = [start]
    while directories:
        prefix = directories.pop()
        try:
            with os.scandir(root / prefix) as listed:
                entries = list(listed)
        except OSError as error:
            if prefix == start:
                raise
            if not isinstance(error, FileNotFoundError):
                found.closed[prefix] = str(error.strerror)
            continue
        if any(entry.name.endswith(".mnemonic") for entry in entries):
            found.closed[prefix or "."] = "it has the key of a site"
            continue
        for entry in entries:
            with suppress(FileNotFoundError):
                directories += _note(entry, prefix + entry.name, ignored, left_out, found)


def _note(
    entry: os.DirEntry[str], name: str, ignored: Ignored, left_out: os.stat_result | None, found: Listing
) -> list[str]:
    """Note one entry, and return it if it is a directory to read."""
    if ignored.is_wanted_here(name, entry.name):
        found.ignored += not entry.is_dir(follow_symlinks=False)
        return []
    try:
        status = entry.stat(follow_symlinks=False)
    except PermissionError as error:
        found.closed[name] = str(error.strerror)
        return []
    if is_temporary(entry.name):
        found.abandoned += [name] * (status.st_ctime < time.time() - ABANDONED_S)
    elif stat.S_ISDIR(status.st_mode):
        return [] if left_out and os.path.samestat(status, left_out) else [f"{name}/"]
    elif stat.S_ISREG(status.st_mode):
        found.files[name] = Version.of(status)
        return []
    found.ignored += 1
    return []


class Settling:
    """Knows since when each file has stayed the same. No I/O; all times are monotonic.

    Attributes:
        skipped: why a file cannot be sent.
    """

    def __init__(self, settle_s: float) -> None:
        self._settle_s = settle_s
        self._files: dict[str, tuple[Version, float, float]] = {}
        """The version, when the name was first seen, and when the file counts as finished."""
        self.skipped: dict[str, str] = {}

    def __len__(self) -> int:
        return len(self._files)

    def __iter__(self) -> Iterator[str]:
        return iter(self._files)

    def update(self, files: dict[str, Version], now_s: float) -> None:
        """Take the result of a look that has ended at `now_s`."""
        before, self._files = self._files, {}
        for name, version in files.items():
            known = before.get(name)
            if known is None or known[0] != version:
                wait_s = self._settle_s * (1 if version.size_bytes else EMPTY_FACTOR)
                known = version, known[1] if known else now_s, now_s + wait_s
            self._files[name] = known
        self.skipped = {name: why for name, why in self.skipped.items() if name in files}

    def finished(self, now_s: float) -> list[tuple[str, Version]]:
        """Return the files that have settled, the oldest last."""
        found = [(name, version) for name, (version, _, ready_s) in self._files.items() if ready_s <= now_s]
        return sorted(found, key=lambda one: (one[1].modified_ns, one[0]), reverse=True)

    def ready_s(self, name: str, version: Version) -> float | None:
        """Return when this version of a file will have settled; `None` if it has changed, or is skipped."""
        known = self._files.get(name)
        return known[2] if known and known[0] == version and name not in self.skipped else None

    def oldest(self) -> tuple[str, float] | None:
        """Return the name that has waited longest, and since when."""
        waiting = ((since_s, name) for name, (_, since_s, _) in self._files.items() if name not in self.skipped)
        return (found[1], found[0]) if (found := min(waiting, default=None)) else None

    def skip(self, name: str, why: str, now_s: float) -> None:
        """Note that a file cannot be sent as it is."""
        self.skipped[name] = why
        if known := self._files.get(name):
            self._files[name] = known[0], known[1], now_s + RETRY_S

    def forget(self, name: str) -> None:
        """Note that a file has gone."""
        self._files.pop(name, None)
        self.skipped.pop(name, None)

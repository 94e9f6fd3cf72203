"""Detects whether a data directory is a copy, which may hold an outdated journal.

The directory has a file named `origin`, whose content is that file's creation time. A copy of the file has a new
creation time, which no longer matches the content.
"""

import ctypes
from pathlib import Path
from struct import Struct

from rmb_peer.px.storage.blocks import sync_path
from rmb_peer.runtime.files.disk_sync import sync_file

ORIGIN = "origin"

_STATX = Struct("=I76xqI164x")
"""Layout of Linux's `struct statx`, reduced to the mask of valid fields and the creation time."""

_AT_FDCWD = -100
_STATX_BTIME = 0x800


def is_suspect(directory: Path) -> bool:
    """Return whether a data directory may hold an outdated copy of the member's journal (its on-disk log).

    A directory is suspect if `mark` last flagged it as suspect. It is also suspect if it was copied or restored after
    the last call of `mark`.
    """
    path = directory / ORIGIN
    return path.exists() and path.read_bytes() != _stamp(path)


def mark(directory: Path, *, suspect: bool) -> None:
    """Write the data directory's `origin` file, by which `is_suspect` detects an outdated copy of the on-disk log.

    If `suspect` is true, the file flags the directory as suspect. Otherwise the file holds its own creation time, which
    will not match in a copy of the directory.
    """
    new = directory / f"{ORIGIN}.new"
    new.touch(0o600)
    with new.open("wb") as file:
        file.write(b"suspect" if suspect else _stamp(new))
        file.flush()
        sync_file(file.fileno())
    new.replace(directory / ORIGIN)
    sync_path(directory)


def _stamp(path: Path) -> bytes:
    """Return a file's creation time, or its inode number if unavailable.

    The ctime is unsuitable: `chown` changes it.
    """
    statx = getattr(ctypes.CDLL(None), "statx", None)
    result = ctypes.create_string_buffer(_STATX.size)
    if statx is not None and statx(_AT_FDCWD, bytes(path), 0, _STATX_BTIME, result) == 0:
        mask, seconds, nanoseconds = _STATX.unpack(result.raw)
        if mask & _STATX_BTIME:
            return b"%d.%09d" % (seconds, nanoseconds)
    stat = path.stat()
    return str(getattr(stat, "st_birthtime", stat.st_ino)).encode()

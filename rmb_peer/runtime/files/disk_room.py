"""How much of a disk the files of messages may take. The gateway and the SDK must agree on that."""

import errno
import os
import shutil
import tempfile
from pathlib import Path

RESERVE_BYTES_MAX = 4 * 2**30
RESERVE_INODES_MAX = 10_000
"""The most that files leave free for Redis and other programs. On a small disk, they leave a tenth."""

QUOTA_RESERVE_BYTES = 32 * 2**20
"""What they leave of a quota, whose size no call tells."""

CLAIM_BYTES_MAX = 256 * 2**20
"""How much of a file a quota must allow before it is written. Some file systems are slow to tell."""

FULL = errno.ENOSPC, errno.EDQUOT

_UNKNOWN = 2**60


def room_bytes(directory: Path) -> int:
    """Return the free space beyond the reserve. It is negative once the reserve of bytes or inodes is in use."""
    total_bytes, free_bytes = _size_and_free(directory)
    room = free_bytes - _reserve_bytes(total_bytes)
    return room if room_inodes(directory) > 0 else min(room, -1)


def room_inodes(directory: Path) -> int:
    """Return the free inodes beyond the reserve."""
    disk = os.statvfs(directory)
    return disk.f_favail - min(disk.f_files // 10, RESERVE_INODES_MAX) if disk.f_files else _UNKNOWN


def file_bytes_max(directory: Path) -> int:
    """Return a site's share of the empty disk. A larger file can never fit."""
    total_bytes, _ = _size_and_free(directory)
    return (total_bytes - _reserve_bytes(total_bytes)) // 2


def check_quota(directory: Path, size_bytes: int) -> None:
    """Have the file system allocate this much, and the reserve, for a moment. This blocks.

    Raises:
        OSError: it has no room for that.
    """
    if allocate := getattr(os, "posix_fallocate", None):
        reserve_bytes = min(QUOTA_RESERVE_BYTES, _reserve_bytes(_size_and_free(directory)[0]))
        try:
            with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
                allocate(file.fileno(), 0, size_bytes + reserve_bytes)
        except OSError as error:
            if error.errno in FULL:
                raise


def _size_and_free(directory: Path) -> tuple[int, int]:
    """Some network shares report the size 0."""
    disk = shutil.disk_usage(directory)
    return (disk.total, disk.free) if disk.total else (_UNKNOWN, _UNKNOWN)


def _reserve_bytes(total_bytes: int) -> int:
    return min(total_bytes // 10, RESERVE_BYTES_MAX)

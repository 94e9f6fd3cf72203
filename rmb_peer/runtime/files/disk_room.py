"""How much of a disk the files of messages may take. The gateway and the SDK must agree on that."""

import shutil
from pathlib import Path

RESERVE_BYTES_MAX = 4 * 2**30
"""The most that files leave free for Redis and other programs. On a small disk, they leave a tenth."""


def room_bytes(directory: Path) -> int:
    """Return the free space beyond the reserve. It is negative once the reserve is in use."""
    disk = shutil.disk_usage(directory)
    return disk.free - _reserve_bytes(disk.total)


def file_bytes_max(directory: Path) -> int:
    """Return a site's share of the empty disk. A larger file can never fit."""
    total_bytes = shutil.disk_usage(directory).total
    return (total_bytes - _reserve_bytes(total_bytes)) // 2


def _reserve_bytes(total_bytes: int) -> int:
    return min(total_bytes // 10, RESERVE_BYTES_MAX)

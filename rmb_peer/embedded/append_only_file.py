"""Valkey's append-only file: when to compact it, and the disk space reserved for it."""

import os
import re
import shutil
import sys
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

OVERSIZED_BYTES_MIN = 16 * 1024 * 1024
OVERSIZED_FACTOR = 8
"""A file is compacted if it exceeds this size and this multiple of the data. Writes grow by a seventh at most."""

RESERVE_BYTES_MAX = 32 * 1024 * 1024


class Reserve:
    """Disk space in a nameless file. Valkey confirms the writes that find the disk full, and needs it for them."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._file: IO[bytes] | None = None

    def room_bytes(self) -> int:
        """Return the free space that `release` would leave."""
        return shutil.disk_usage(self._folder).free + (os.fstat(self._file.fileno()).st_size if self._file else 0)

    def take(self) -> None:
        """Grow to a quarter of the room, up to `RESERVE_BYTES_MAX`, if the system allows it."""
        if sys.platform == "linux":
            with suppress(OSError):
                self._file = self._file or TemporaryFile(dir=self._folder)  # noqa: SIM115 - until `release`
                os.posix_fallocate(self._file.fileno(), 0, min(RESERVE_BYTES_MAX, self.room_bytes() // 4))

    def release(self) -> None:
        """Free the space."""
        if self._file is not None:
            self._file.close()
            self._file = None


def is_oversized(info: bytes, room_bytes: int) -> bool:
    """Return whether a reply to `INFO` shows a file that should be compacted, given the room on its disk.

    That must hold the data, and the writes that have failed so far: Valkey would otherwise store those twice.
    """
    fields = dict(re.findall(rb"(\w+):(\w+)\r", info))
    size_bytes, data_bytes = (int(fields.get(name, 0)) for name in (b"aof_current_size", b"used_memory"))
    is_healthy = fields.get(b"aof_last_write_status") == fields.get(b"aof_last_bgrewrite_status") == b"ok"
    data_bytes -= int(fields.get(b"mem_aof_buffer", 0))
    if data_bytes + int(fields.get(b"aof_buffer_length", 0)) > room_bytes:
        return False
    fills_disk = size_bytes > max(room_bytes // 2, 2 * data_bytes)
    return fills_disk or (is_healthy and size_bytes > max(OVERSIZED_BYTES_MIN, OVERSIZED_FACTOR * data_bytes))

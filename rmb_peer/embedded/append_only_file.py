"""Valkey's append-only file: when to compact it, the disk space reserved for it, and its repair after a power cut.

Valkey drops an unfinished command or transaction at the end of the file by itself. But some file systems store a
file's new size before its content, and Valkey does not start with the zero bytes that this leaves.
"""

import os
import re
import shutil
import sys
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

_INCREMENTAL = re.compile(rb"(?m)^file ([\w.]+) seq \d+ type i\b")
_BLOCK_BYTES = 64 * 1024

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


def trim_zeros(directory: Path) -> int:
    """Remove the zero bytes at the end of the newest file in a stopped server's directory, and return their number.

    Every command ends with a line break, so no complete one is affected.

    Raises:
        OSError: the file cannot be read or changed.
    """
    try:
        names = _INCREMENTAL.findall((directory / "appendonly.aof.manifest").read_bytes())
        if not names:
            return 0
        descriptor = os.open(directory / names[-1].decode(), os.O_RDWR | os.O_NOFOLLOW)
    except OSError:
        return 0  # a first start, or a problem that the server reports
    try:
        size = end = os.fstat(descriptor).st_size
        while end:
            start = max(0, end - _BLOCK_BYTES)
            end = start + len(os.pread(descriptor, end - start, start).rstrip(b"\0"))
            if end > start:
                break
        if end < size:
            os.ftruncate(descriptor, end)
        return size - end
    finally:
        os.close(descriptor)

"""Valkey's append-only file: when to compact it, and its repair after a power cut.

Valkey drops an unfinished command or transaction at the end of the file by itself. But some file systems store a
file's new size before its content, and Valkey does not start with the zero bytes that this leaves.
"""

import os
import re
from pathlib import Path

_INCREMENTAL = re.compile(rb"(?m)^file ([\w.]+) seq \d+ type i\b")
_BLOCK_BYTES = 64 * 1024

OVERSIZED_BYTES_MIN = 16 * 1024 * 1024
OVERSIZED_FACTOR = 8
"""A file is compacted if it exceeds this size and this multiple of the data. Writes grow by a seventh at most."""


def is_oversized(info: bytes) -> bool:
    """Return whether a reply to `INFO` shows a file that should be compacted.

    After a failed write or rewrite, as on a full disk, further attempts are left to Valkey.
    """
    fields = dict(re.findall(rb"(\w+):(\w+)\r", info))
    size_bytes, data_bytes = (int(fields.get(name, 0)) for name in (b"aof_current_size", b"used_memory"))
    is_healthy = fields.get(b"aof_last_write_status") == fields.get(b"aof_last_bgrewrite_status") == b"ok"
    return is_healthy and size_bytes > max(OVERSIZED_BYTES_MIN, OVERSIZED_FACTOR * data_bytes)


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

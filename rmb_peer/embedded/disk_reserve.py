"""Disk space that an embedded Redis withholds until it needs it."""

import os
import shutil
import sys
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

STEP_BYTES = 256 * 1024
"""The smallest change of the reserve, so that an idle site does not write to its disk."""


class Reserve:
    """Disk space in a nameless file. Valkey confirms the writes that find the disk full, and needs it for them."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._file: IO[bytes] | None = None

    def room_bytes(self) -> int:
        """Return the free space that `release` would leave."""
        return shutil.disk_usage(self._folder).free + (os.fstat(self._file.fileno()).st_size if self._file else 0)

    def release(self) -> None:
        """Free the space."""
        if self._file is not None:
            self._file.close()
            self._file = None

    def resize(self, size_bytes: int) -> None:
        """Grow or shrink to about this size, as far as the system allows it."""
        if sys.platform == "linux":
            size_bytes = min(size_bytes, self.room_bytes())
            with suppress(OSError):
                self._file = self._file or TemporaryFile(dir=self._folder)  # noqa: SIM115 - until `release`
                descriptor = self._file.fileno()
                missing_bytes = size_bytes - os.fstat(descriptor).st_size
                if missing_bytes > STEP_BYTES:
                    os.posix_fallocate(descriptor, size_bytes - missing_bytes, missing_bytes)
                elif missing_bytes < -STEP_BYTES:
                    os.ftruncate(descriptor, size_bytes)

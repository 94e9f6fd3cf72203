"""Disk space that an embedded Redis withholds until it needs it."""

import os
import sys
from contextlib import suppress

from rmb_peer.embedded.append_only_file import Reserve

STEP_BYTES = 256 * 1024
"""The smallest change of the reserve, so that an idle site does not write to its disk."""


class SizedReserve(Reserve):
    """A reserve that follows the size of a backlog."""

    def resize(self, size_bytes: int) -> None:
        """Grow or shrink to about this size, as far as the system allows it."""
        if self._file is None:
            self.take()
        if sys.platform == "linux" and self._file is not None:
            descriptor = self._file.fileno()
            size_bytes = min(size_bytes, self.room_bytes())
            with suppress(OSError):
                missing_bytes = size_bytes - os.fstat(descriptor).st_size
                if missing_bytes > STEP_BYTES:
                    os.posix_fallocate(descriptor, size_bytes - missing_bytes, missing_bytes)
                elif missing_bytes < -STEP_BYTES:
                    os.ftruncate(descriptor, size_bytes)

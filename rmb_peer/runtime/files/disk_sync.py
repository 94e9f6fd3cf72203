"""Makes what was written to a file survive a power cut."""

import errno
import fcntl
import os


def sync_file(descriptor: int, *, data_only: bool = False) -> None:
    """Flush a file or directory, or raise `OSError`. With `data_only`, its timestamps may be left out."""
    if (full_sync := getattr(fcntl, "F_FULLFSYNC", None)) is not None:  # on macOS, fsync ends at the drive's cache
        try:
            fcntl.fcntl(descriptor, full_sync)
            return
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):  # some file systems lack it
                raise
    sync = getattr(os, "fdatasync", os.fsync) if data_only else os.fsync
    sync(descriptor)

"""Addresses of Unix sockets whose path may be longer than the kernel accepts."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

SOCKET_PATH_BYTES_MAX = 100


@contextmanager
def short_directory() -> Iterator[Path]:
    """Yield a new private directory in /tmp. On macOS, TMPDIR has a long name, and is closed to other users."""
    from tempfile import TemporaryDirectory  # slow to import

    with TemporaryDirectory(prefix="rmb-", dir="/tmp") as folder:
        yield Path(folder)


@contextmanager
def socket_address(path: Path) -> Iterator[str]:
    """Yield an address with which to bind or connect to the Unix socket at `path`, valid inside the block.

    On Linux, a path that is too long for a socket address is shortened to `/proc/self/fd/<directory>/<name>`.
    Elsewhere, it leads through a temporary link to the directory.
    """
    if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX:
        yield str(path)
        return
    if not Path("/proc/self/fd").is_dir():
        with short_directory() as folder:
            (folder / "link").symlink_to(path.parent.absolute())
            yield str(folder / "link" / path.name)
        return
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)

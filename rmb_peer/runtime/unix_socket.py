"""Addresses of Unix sockets whose path may be longer than the kernel accepts."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

SOCKET_PATH_BYTES_MAX = 100


@contextmanager
def socket_address(path: Path) -> Iterator[str]:
    """Yield an address with which to bind or connect to the Unix socket at `path`, valid inside the block.

    On Linux, a path that is too long for a socket address is shortened to `/proc/self/fd/<directory>/<name>`.
    """
    if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX or not Path("/proc/self/fd").is_dir():
        yield str(path)
        return
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)

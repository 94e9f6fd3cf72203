"""Addresses of Unix sockets whose path may be longer than the kernel accepts."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

SOCKET_PATH_BYTES_MAX = 100


@contextmanager
def socket_address(path: Path) -> Iterator[str]:
    """Yield the address to bind or connect to. On Linux a long path is reached through its open directory."""
    if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX or not Path("/proc/self/fd").is_dir():
        yield str(path)
        return
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)

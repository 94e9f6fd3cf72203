"""Opens a file in a directory that other programs can write."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def opened(path: Path | str, directory: int | None = None) -> Iterator[int]:
    """Yield a descriptor for reading. This follows no symbolic link, and does not wait for the writer of a pipe."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY, dir_fd=directory)
    try:
        yield descriptor
    finally:
        os.close(descriptor)

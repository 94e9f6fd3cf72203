"""Hash trees of published objects that cannot be stored in their bucket: files named by their root hash."""

import os
from collections.abc import Callable
from pathlib import Path


class LocalTrees:
    """Those of one bucket. All methods block."""

    def __init__(self, directory: Path) -> None:
        """Use this directory, which is created with the first tree."""
        self._directory = directory

    def keep(self, root: bytes, tree: Path) -> None:
        """Move a file here; its content is on disk before its object is announced."""
        self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        with tree.open("rb") as file:
            os.fsync(file.fileno())
        tree.replace(self._directory / root.hex())

    def read(self, root: bytes, start: int, length: int) -> bytes | None:
        """Return a piece of a tree, or None if the tree is not here."""
        try:
            with (self._directory / root.hex()).open("rb") as file:
                return os.pread(file.fileno(), length, min(start, os.fstat(file.fileno()).st_size))
        except FileNotFoundError:
            return None

    def prune(self, is_needed: Callable[[bytes], bool]) -> None:
        """Delete the trees of contents that are no longer published."""
        for path in self._directory.glob("[0-9a-f]" * 64):
            if not is_needed(bytes.fromhex(path.name)):
                path.unlink(missing_ok=True)

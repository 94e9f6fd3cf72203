"""Storage of the hash trees of published S3 objects on the local disk.

It is used for a tree that cannot be stored in the object's bucket. Each file is named after the object's root hash.
"""

import os
from collections.abc import Callable
from pathlib import Path

from rmb_peer.runtime.files.disk_sync import sync_file
from rmb_peer.runtime.files.output_files import make_directory


class LocalTrees:
    """Directory of locally stored hash trees for one published bucket. All methods do blocking I/O."""

    def __init__(self, directory: Path) -> None:
        """Keep the hash trees of published S3 objects as files in `directory`.

        The directory is created when the first tree is stored.
        """
        self._directory = directory

    def keep(self, root: bytes, tree: Path) -> None:
        """Store an S3 object's hash tree durably on the local disk, before the object is announced to subscribers.

        Fsync the file `tree` and move it into the directory of hash trees. Its new name is the root hash `root` in hex.
        """
        make_directory(self._directory)
        with tree.open("rb") as file:
            sync_file(file.fileno())
        tree.replace(self._directory / root.hex())

    def read(self, root: bytes, start: int, length: int) -> bytes | None:
        """Return `length` bytes at offset `start` of the BLAKE3 hash tree file of the object whose content hash is
        `root`.

        Return `None` if that file is not in the local directory.
        """
        try:
            with (self._directory / root.hex()).open("rb") as file:
                return os.pread(file.fileno(), length, min(start, os.fstat(file.fileno()).st_size))
        except FileNotFoundError:
            return None

    def prune(self, is_needed: Callable[[bytes], bool]) -> None:
        """Delete the hash tree files of objects that are no longer published.

        `is_needed` is called with each file's root hash. The file is deleted if it returns false.
        """
        for path in self._directory.glob("[0-9a-f]" * 64):
            if not is_needed(bytes.fromhex(path.name)):
                path.unlink(missing_ok=True)

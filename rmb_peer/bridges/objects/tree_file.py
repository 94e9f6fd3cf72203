"""An object's hash tree (outboard) in a local file."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from rmb_peer.bao.core import Check, Damage, OutboardStore
from rmb_peer.bao.core.constants import Bytes
from rmb_peer.bridges.core.parts import CHUNK_LOG
from rmb_peer.bridges.objects.tree_parts import damages, groups_of


class TreeFile(NamedTuple):
    """The file `path` with the hash tree of an object of `size` bytes. All methods do blocking I/O."""

    path: Path
    size: int

    @contextmanager
    def opened(self, start: int = 0, data: Bytes = b"") -> Iterator[OutboardStore]:
        """Open the hash tree file, and yield a store that reads the tree and a part of the object's content.

        That part is `data`, which begins at the offset `start` of the object.
        """
        view = memoryview(data)
        with self.path.open("rb") as pairs:
            yield OutboardStore(
                lambda offset, length: view[offset - start : offset - start + length],
                lambda offset, length: os.pread(pairs.fileno(), length, offset),
                self.size,
                CHUNK_LOG,
            )

    def damage(self, root: bytes, start: int, data: Bytes) -> Damage | None:
        """Verify `data`, the content from the offset `start`, against the hash `root`; return the first mismatch."""
        with self.opened(start, data) as store:
            groups = groups_of(range(start, start + len(data)))
            return next(iter(damages(Check(store, root), groups)), None)

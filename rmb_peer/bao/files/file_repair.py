"""Repair of a file and its hash tree (outboard): writes recomputed hashes, and restores damaged content from another
copy of the file or from a `bao slice` of it.

Only data that has been verified against the root hash is written.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from rmb_peer.bao.core import (
    Check,
    Damage,
    Decoder,
    OutboardStore,
    PairBlock,
    Plan,
    Proven,
    Subtree,
    Truncated,
    WrongArgument,
    proven_blocks,
)
from rmb_peer.bao.core.constants import BATCH_CHUNKS, CHUNK_BYTES, PAIR_BYTES
from rmb_peer.bao.core.geometry import HEADER_BYTES
from rmb_peer.bao.core.store import Read
from rmb_peer.bao.files.reading import FileBytes


@dataclass(slots=True)
class RepairResult:
    """The result of repairing a file and its hash tree.

    Attributes:
        pairs: number of hash tree nodes written.
        content_bytes: bytes of content written.
        fetched_bytes: bytes read from the other copy of the file, or from the bao slice.
        missing: the parts of the content that remain damaged, as subtrees of the hash tree.
    """

    pairs: int
    content_bytes: int
    fetched_bytes: int
    missing: list[Subtree]


class FileRepair:
    """Repairs a file and its hash tree (outboard) by writing verified data into them.

    Args:
        check: verifies the content against the hash tree.
        store: gives the positions of the tree nodes in the outboard.
        content: the content file.
        outboard: the outboard file.
        plan: lists the tree nodes to rewrite, and the ranges of content to fetch again.
    """

    def __init__(self, check: Check, store: OutboardStore, content: FileBytes, outboard: FileBytes, plan: Plan) -> None:
        self._check = check
        self._store = store
        self._content = content
        self._outboard = outboard
        self._plan = plan
        self.done = RepairResult(0, 0, 0, list(plan.missing))

    def write_pairs(self) -> None:
        """Write repaired tree nodes to the hash tree file (outboard).

        These nodes were recomputed from local data when the repair was planned.

        Raises:
            OSError: writing failed.
        """
        for block in self._plan.pairs:
            self._put(block)

    def _put(self, block: PairBlock) -> None:
        pairs = block.in_order(self._store.order)
        self._outboard.write_at(self._store.position(block), pairs)
        self.done.pairs += len(pairs) // PAIR_BYTES

    def _write(self, start: int, data: bytes) -> None:
        self._content.write_at(start, data)
        self.done.content_bytes += len(data)

    def take_from_copy(self, copy: FileBytes) -> None:
        """Restore the file's damaged ranges from another copy of the file, skipping ranges that are damaged in the copy
        too.

        Raises:
            OSError: reading or writing failed.
        """
        self.done.missing = [subtree for subtree in self.done.missing if not self._take_subtree(subtree, copy.read_at)]

    def _take_subtree(self, subtree: Subtree, read: Read) -> bool:
        start, length = self._check.span(subtree)
        if length > BATCH_CHUNKS * CHUNK_BYTES:  # larger than one work unit
            # Too large for memory: verify it as a whole to get its parent nodes, then copy it unit by unit.
            blocks = proven_blocks(self._check, subtree, self._counted(read))
            for block in blocks or ():
                self._put(block)
            return blocks is not None and all(
                isinstance(unit, Subtree) and self._take_subtree(unit, read) for unit in self._check.units(subtree)
            )
        content = bytes(self._counted(read)(start, length))
        blocks = proven_blocks(self._check, subtree, lambda at, size: content[at - start : at - start + size])
        for block in blocks or ():
            self._put(block)
        if blocks is not None:
            self._write(start, content)
        return blocks is not None

    def _counted(self, read: Read) -> Read:
        def counted(offset: int, length: int) -> bytes:
            data = bytes(read(offset, length))
            self.done.fetched_bytes += len(data)
            return data

        return counted

    def take_from_encoding(self, pieces: Iterable[bytes]) -> None:
        """Restore the damaged content from a bao slice: a size header, followed by content and the hashes that verify
        it. The slice must cover exactly the ranges that the repair plan asks for.

        Args:
            pieces: the bytes of the slice.

        Raises:
            HashMismatch: a hash or a block of content is corrupt. Everything before it has been written.
            Truncated: the slice ends early. The complete hashes and blocks have been written.
            WrongArgument: the slice is for content of a different size.
            OSError: reading or writing failed.
        """
        size = self._store.size
        header = bytearray()
        decoder = Decoder(
            self._check.whole.cv,
            chunk_log=self._store.chunk_log,
            selection=self._plan.selection(self._check),
            size=size,
            with_pairs=True,
        )
        for piece in pieces:
            self.done.fetched_bytes += len(piece)
            missing = HEADER_BYTES - len(header)
            header += piece[:missing]
            if len(header) < HEADER_BYTES:
                continue
            # A different size means a different tree, whose nodes do not belong in this outboard.
            if missing > 0 and int.from_bytes(header, "little") != size:
                raise WrongArgument(f"the encoding is for content of another size than {size} bytes")
            for proven in decoder.feed(piece[missing:] if missing > 0 else piece):
                if isinstance(proven, Proven):
                    self._write(proven.start, proven.data)
                else:
                    self._put_if_new(proven)
            if decoder.done:
                break
        if len(header) < HEADER_BYTES:
            raise Truncated(Damage("truncated", "header"))
        decoder.finish()
        self.done.missing = []

    def _put_if_new(self, block: PairBlock) -> None:
        position = self._store.position(block)
        if self._outboard.read_at(position, len(block.pairs)) != block.in_order(self._store.order):
            self._put(block)

    def sync(self) -> None:
        """Flush the content file and the outboard to the disk (fsync).

        Raises:
            OSError: flushing failed.
        """
        self._content.sync()
        self._outboard.sync()

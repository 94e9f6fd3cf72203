"""Execution of a repair plan on files: writes parent nodes, and restores content from another copy or an encoding.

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
from rmb_peer.bao.core.engines.constants import CHUNK_BYTES, PAIR_BYTES
from rmb_peer.bao.core.geometry import HEADER_BYTES
from rmb_peer.bao.core.store import Read
from rmb_peer.bao.files.reading import FileBytes


@dataclass(slots=True)
class RepairResult:
    """The result of a repair.

    Attributes:
        pairs: number of parent nodes written.
        content_bytes: bytes of content written.
        fetched_bytes: bytes read from the other copy or from the encoding.
        missing: subtrees that remain damaged.
    """

    pairs: int
    content_bytes: int
    fetched_bytes: int
    missing: list[Subtree]


class FileRepair:
    """Executor of a repair plan, which writes verified data into a file and its outboard.

    Args:
        check: the check of the two files.
        store: gives the positions of the parent nodes in the outboard.
        content: the content file.
        outboard: the outboard file.
        plan: the repair plan.
    """

    def __init__(self, check: Check, store: OutboardStore, content: FileBytes, outboard: FileBytes, plan: Plan) -> None:
        self._check = check
        self._store = store
        self._content = content
        self._outboard = outboard
        self._plan = plan
        self.done = RepairResult(0, 0, 0, list(plan.missing))

    def write_pairs(self) -> None:
        """Write the parent nodes that the planner recomputed locally into the outboard.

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
        """Restore the missing content from another copy, skipping subtrees that are damaged there too.

        Raises:
            OSError: reading or writing failed.
        """
        self.done.missing = [subtree for subtree in self.done.missing if not self._take_subtree(subtree, copy.read_at)]

    def _take_subtree(self, subtree: Subtree, read: Read) -> bool:
        start, length = self._check.span(subtree)
        if length > self._check.engine.levels_chunks_max * CHUNK_BYTES:  # larger than one work unit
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
        """Restore the missing content from an encoding of exactly the planned selection, including its header.

        Args:
            pieces: the encoding.

        Raises:
            HashMismatch: an item is corrupt. The items before it have been written.
            Truncated: the encoding ends early. The complete items have been written.
            WrongArgument: the encoding is for content of a different size.
            OSError: reading or writing failed.
        """
        size, header = self._store.size, bytearray()
        decoder = Decoder(
            self._check.whole.cv,
            chunk_log=self._store.chunk_log,
            selection=self._plan.selection(self._check),
            size=size,
            with_pairs=True,
            engine=self._check.engine,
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

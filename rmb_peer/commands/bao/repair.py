"""`rmb-peer bao repair`: repairs a file and its outboard (hash tree).

Damaged hashes are recomputed locally. Damaged content is taken from another copy of the file, or from a slice of one.
"""

import argparse
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, nullcontext
from pathlib import Path
from typing import BinaryIO

from rmb_peer.bao.core import Check, ChunkRanges, Planner, VerificationFailed
from rmb_peer.bao.core.constants import CHUNK_BYTES, PAIR_BYTES
from rmb_peer.bao.core.geometry import HEADER_BYTES
from rmb_peer.bao.files.file_repair import FileRepair
from rmb_peer.bao.files.reading import FileBytes, stream_as_it_comes, stream_pieces
from rmb_peer.bao.files.verify import findings
from rmb_peer.commands.bao.common import (
    PIECE_BYTES,
    PROG,
    STREAM,
    JsonReport,
    chunks_text,
    source_name,
    threads_of,
)
from rmb_peer.commands.bao.kept import KeptFile
from rmb_peer.commands.bao.outboard import is_proven, require_outboard
from rmb_peer.commands.bao.stored import open_stored
from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, complain
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.display.progress import progress


def repair(arguments: argparse.Namespace) -> int:
    """Run `bao repair`: fix the damaged parts of a file and of its hash tree file (outboard). Return the exit code.

    With `--plan`, only print which 1 KiB chunks would have to be fetched from an intact copy.
    """
    outcome = JsonReport(arguments)
    change = not arguments.plan
    with ExitStack() as stack:
        content = stack.enter_context(KeptFile(arguments.file, writable=change))
        outboard = stack.enter_context(KeptFile(arguments.outboard, writable=change))
        copy = None if arguments.copy is None else stack.enter_context(FileBytes(arguments.copy))
        encoding = (
            None if arguments.from_slice is None else _Encoding(stack.enter_context(_source(arguments.from_slice)))
        )
        slice_size = (lambda: None) if encoding is None else encoding.size
        stored = open_stored(arguments, content, outboard, copy, slice_size)
        store = stored.store
        check = Check(store, arguments.root)
        if change:
            require_outboard(arguments, check, store, outboard, [content] if copy is None else [content, copy])
            if not is_proven(arguments, check, store, outboard):
                outboard.doubt([(0, outboard.size)], "may have belonged to another file: its old bytes are kept in")
        surplus = max(0, content.size - store.size)
        planner = Planner(check)
        with progress("verifying", store.size, not arguments.quiet) as advance:
            for finding in findings(check, threads_of(arguments), advance):
                planner.add(finding)
        plan = planner.plan
        selection = plan.selection(check)
        outcome.fields |= {"chunks": chunks_text(selection), "fetch_bytes": plan.fetch_bytes(check)}
        if arguments.plan:
            pairs = sum(len(block.pairs) // PAIR_BYTES for block in plan.pairs)
            outcome.fields |= {"pairs": pairs, "good": not (plan.missing or pairs or surplus)}
            outcome.tell(store.size, [chunks_text(selection)] if selection else [])
            if stored.wrong_size or surplus:
                complain(PROG, stored.wrong_size or f"the file is too long: a repair would cut off {surplus} bytes")
            return EXIT_FAILED if plan.missing or pairs or surplus else EXIT_OK
        dropped = [*map(check.span, plan.missing), (store.size, surplus)]
        content.doubt(dropped, "has parts that do not match the hash: they are kept, at the same offsets, in")
        repair = FileRepair(check, store, content, outboard, plan)
        repair.write_pairs()
        if plan.missing and copy is not None:
            repair.take_from_copy(copy)
        elif plan.missing and encoding is not None:
            try:
                repair.take_from_encoding(encoding.pieces())
            except VerificationFailed as error:
                complain(PROG, f"{printable(arguments.from_slice)}: {error}")
        done = repair.done
        if cut_bytes := 0 if done.missing else surplus:
            content.resize(store.size)  # all content is verified, and so is the size
        repair.sync()
        missing = ChunkRanges.of(
            (check.span(s)[0] // CHUNK_BYTES, -(-sum(check.span(s)) // CHUNK_BYTES)) for s in done.missing
        )
    outcome.fields |= {
        "good": not done.missing,
        "pairs": done.pairs,
        "content_bytes": done.content_bytes,
        "fetched_bytes": done.fetched_bytes,
        "cut_bytes": cut_bytes,
        "missing_chunks": chunks_text(missing),
    }
    summary = f"{done.pairs} pairs and {done.content_bytes} bytes written, {done.fetched_bytes} bytes fetched"
    summary += f", {cut_bytes} bytes cut off" if cut_bytes else ""
    outcome.tell(
        store.size,
        [summary if done.pairs or done.content_bytes or cut_bytes else "nothing to repair"] if not done.missing else [],
    )
    if done.missing:
        if stored.wrong_size:
            complain(PROG, stored.wrong_size)
        complain(PROG, f"{source_name(arguments)}still damaged: chunks {chunks_text(missing)} ({summary}); "
                       "give another copy with --from, or a slice of these chunks with --from-slice")  # fmt: skip
        return EXIT_FAILED
    return EXIT_OK


def _source(name: str) -> AbstractContextManager[BinaryIO]:
    return nullcontext(sys.stdin.buffer) if name == STREAM else Path(name).open("rb", buffering=0)


class _Encoding:
    """A reader for a slice, the output of `bao slice`, from which a file is repaired.

    A slice starts with the size of the whole file. Part of the content follows, with the hashes that verify it.
    """

    def __init__(self, source: BinaryIO) -> None:
        self._source = source
        self._header = b""

    def size(self) -> int | None:
        """Return the size in bytes of the original file, as stated in the header of the slice that is being read.

        This consumes the header. Return None if the header is incomplete.
        """
        self._header = next(stream_pieces(self._source, HEADER_BYTES), b"")
        return int.from_bytes(self._header, "little") if len(self._header) == HEADER_BYTES else None

    def pieces(self) -> Iterator[bytes]:
        """Read the repair source, a slice made by `bao slice`, and yield its bytes as they arrive.

        The header is included.
        """
        if self._header:
            yield self._header
        yield from stream_as_it_comes(self._source, PIECE_BYTES)

"""`rmb-peer bao encode` and `hash`: computation of the root hash and outboard (hash tree) of content."""

import argparse
import os
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO

from blake3 import blake3

from rmb_peer.bao.core import OutboardStore, WrongArgument, bytes_reader, extract
from rmb_peer.bao.core.constants import BATCH_CHUNKS, CHUNK_BYTES
from rmb_peer.bao.core.geometry import HEADER_BYTES, pairs_bytes
from rmb_peer.bao.files.encoding import CollectedPairs, PlacedPairs, encode_file, encode_pieces, outboard_buffer
from rmb_peer.bao.files.reading import FileBytes, stream_pieces
from rmb_peer.commands.bao.common import PIECE_BYTES, PROG, STREAM, JsonReport, output, pwrite, threads_of
from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, complain
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.display.progress import progress


def encode(arguments: argparse.Namespace) -> int:
    """Run `bao encode`: write the content's hash tree and print its root hash. Return the exit code.

    The tree is written alone (an outboard), or with `--combined` interleaved with the content.
    """
    source: str = arguments.file
    if source == STREAM and arguments.combined:
        raise WrongArgument("a combined encoding needs a file: its first hash pair depends on the whole content")
    if source == STREAM and arguments.out is None:
        raise WrongArgument("give an output file with -o for the outboard of standard input")
    if arguments.combined and (arguments.with_size or arguments.order != "pre"):
        raise WrongArgument("a combined encoding always starts with its size and is in pre-order")
    if arguments.combined and arguments.out is None:
        raise WrongArgument("give an output file with -o for the combined encoding")
    out = arguments.out or f"{source}.bao{arguments.chunk_log}"
    outcome = JsonReport(arguments)
    with ExitStack() as stack:
        if source == STREAM:
            root, size, written = _encode_stream(arguments, stack.enter_context(output(out)))
        else:
            file = stack.enter_context(FileBytes(Path(source)))
            target = stack.enter_context(output(out, inputs=[source]))
            root, size, written = _encode_one(arguments, file, target)
    outcome.fields |= {"root": root.hex(), "chunk_log": arguments.chunk_log, "written_bytes": written, "out": out}
    outcome.tell(size, [root.hex()], output_is_taken=out == STREAM)
    return EXIT_OK


def _encode_stream(arguments: argparse.Namespace, target: BinaryIO) -> tuple[bytes, int, int]:
    sink = CollectedPairs()
    pieces = stream_pieces(sys.stdin.buffer, BATCH_CHUNKS * CHUNK_BYTES)
    with progress("encoding", None, not arguments.quiet) as advance:
        end = encode_pieces(pieces, arguments.chunk_log, sink, threads_of(arguments), advance)
    pairs = sink.outboard(end.size, arguments.chunk_log, arguments.order)
    return end.root, end.size, _write_outboard(arguments, target, pairs, end.size)


def _encode_one(arguments: argparse.Namespace, file: FileBytes, target: BinaryIO) -> tuple[bytes, int, int]:
    size = file.size
    chunk_log = arguments.chunk_log
    written = 0
    if not arguments.combined and target.seekable():  # write pairs in place: no outboard in memory
        front = HEADER_BYTES if arguments.with_size and arguments.order == "pre" else 0
        descriptor = target.fileno()
        sink = PlacedPairs(size, chunk_log, arguments.order, lambda at, pairs: pwrite(descriptor, front + at, pairs))
        with progress("encoding", size, not arguments.quiet) as advance:
            end = encode_file(file, size, chunk_log, sink, threads_of(arguments), advance)
        if arguments.with_size:
            place = 0 if front else pairs_bytes(size, chunk_log)
            pwrite(descriptor, place, size.to_bytes(HEADER_BYTES, "little"))
        return end.root, size, pairs_bytes(size, chunk_log) + (HEADER_BYTES if arguments.with_size else 0)
    buffer, sink = outboard_buffer(size, chunk_log, arguments.order)
    with progress("encoding", size, not arguments.quiet) as advance:
        end = encode_file(file, size, chunk_log, sink, threads_of(arguments), advance)
    if not arguments.combined:
        return end.root, size, _write_outboard(arguments, target, buffer, size)
    store = OutboardStore(file.read_at, bytes_reader(buffer), size, chunk_log)
    with progress("writing", size, not arguments.quiet) as advance:
        for piece in extract(store, end.root):
            target.write(piece)
            written += len(piece)
            advance(len(piece))
    return end.root, size, written


def _write_outboard(arguments: argparse.Namespace, target: BinaryIO, pairs: bytes | bytearray, size: int) -> int:
    header = size.to_bytes(HEADER_BYTES, "little") if arguments.with_size else b""
    parts = (header, pairs) if arguments.order == "pre" else (pairs, header)
    for part in parts:
        target.write(part)
    return sum(map(len, parts))


def hash_files(arguments: argparse.Namespace) -> int:
    """Run `bao hash`: print the BLAKE3 hash of each file. Return the exit code."""
    outcome = JsonReport(arguments)
    lines = []
    total = 0
    failed = False
    hashes: dict[str, str] = {}
    for name in arguments.files:
        try:
            root, size = _hash_one(arguments, name)
        except OSError as error:
            complain(PROG, f"cannot use {printable(name)}: {error.strerror or error}")
            failed = True
            continue
        hashes[name] = root
        total += size
        lines.append(f"{root}  {printable(name)}")
    outcome.fields["roots"] = hashes
    outcome.tell(total, lines)
    return EXIT_FAILED if failed else EXIT_OK


def _hash_one(arguments: argparse.Namespace, name: str) -> tuple[str, int]:
    with ExitStack() as stack:
        if name == STREAM:
            stream: BinaryIO = sys.stdin.buffer
            total = None
        else:
            stream = stack.enter_context(Path(name).open("rb", buffering=0))
            total = os.fstat(stream.fileno()).st_size
        advance = stack.enter_context(progress("hashing", total, not arguments.quiet))
        hasher = blake3(max_threads=threads_of(arguments))
        size = 0
        for piece in stream_pieces(stream, PIECE_BYTES):
            hasher.update(piece)
            size += len(piece)
            advance(len(piece))
        return hasher.hexdigest(), size

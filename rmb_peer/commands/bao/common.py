"""Helpers shared by the actions of `rmb-peer bao`: output files and reports."""

import argparse
import json
import os
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO

from rmb_peer.bao.core import (
    EVERYTHING,
    ChunkRanges,
    Damage,
    WrongArgument,
)
from rmb_peer.bao.core.constants import CHUNK_BYTES
from rmb_peer.bao.files.parallel import THREADS_DEFAULT
from rmb_peer.commands.shared.file_kinds import SECRET, kind_of
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.files.directory_owner import open_output
from rmb_peer.runtime.files.output_files import replacing

PROG = "rmb-peer bao"

STREAM = "-"
"""The file name that means standard input or output."""

PIECE_BYTES = 4 * 2**20
"""Bytes read at a time when decoding a stream. A larger read lets more of the hash tree be verified in one step."""


def source_name(arguments: argparse.Namespace) -> str:
    """Return the input file's name, or `standard input`, followed by `: `, as a prefix for verification errors."""
    name = getattr(arguments, "file", STREAM)
    return f"{'standard input' if str(name) == STREAM else printable(str(name))}: "


class JsonReport:
    """The result of one `rmb-peer bao` subcommand: collects the fields for `--json`, and prints either JSON or text."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        self._arguments = arguments
        self._begin = time.monotonic()
        self.fields: dict[str, Any] = {"action": arguments.action}

    def tell(self, size: int, lines: list[str], output_is_taken: bool = False) -> None:
        """Print a `bao` command's result: the text `lines` or, with `--json`, the collected fields and the byte count
        `size`.

        If `output_is_taken`, standard output carries the file's data, so the result goes to standard error.
        """
        stream = sys.stderr if output_is_taken else sys.stdout
        if self._arguments.json:
            seconds = round(time.monotonic() - self._begin, 3)
            print(json.dumps(self.fields | {"bytes": size, "seconds": seconds}), file=stream)
        else:
            for line in lines:
                print(line, file=stream)


def threads_of(arguments: argparse.Namespace) -> int:
    """Return the number of hashing threads: `--threads`, or the default."""
    return int(arguments.threads or THREADS_DEFAULT)


def pwrite(descriptor: int, offset: int, data: bytes) -> None:
    """Write all bytes at an offset.

    Raises:
        OSError: writing failed.
    """
    view = memoryview(data)
    while view:
        written = os.pwrite(descriptor, view, offset)
        view = view[written:]
        offset = offset + written


@contextmanager
def output(name: str, keep_part: bool = False, inputs: Iterable[str | Path | None] = ()) -> Iterator[BinaryIO]:
    """Open an action's output: standard output, or a file that appears atomically when it is complete.

    Args:
        name: the file name, or `-`.
        keep_part: keep partial output if the action fails, unless that would replace existing content.
        inputs: the files that the action reads.

    Raises:
        WrongArgument: the output would replace an input or a secret, or replace a configuration or backup with another
            kind of file.
    """
    if name == STREAM:
        if sys.stdout.isatty():
            raise WrongArgument("cannot write binary data to a terminal: give an output file with -o")
        try:
            yield sys.stdout.buffer
        finally:
            sys.stdout.buffer.flush()
        return
    path = Path(name)
    exists = path.exists()
    if exists and any(path.samefile(one) for one in inputs if one is not None and one != STREAM):
        raise WrongArgument(f"the output would replace the input {printable(name)}: choose another name")
    if (exists and not path.is_file()) or (keep_part and not has_content(name)):  # a device cannot be replaced
        with open(path, "wb", opener=open_output) as target:
            yield target
        return
    kind = kind_of(path) if exists else None
    rejection = WrongArgument(f"{printable(name)} is {kind}, and is not replaced: choose another name, or remove it")
    if kind == SECRET:
        raise rejection
    with replacing(path, path.stat().st_mode & 0o777 | 0o600 if exists else 0o666) as part:
        with part.open("wb") as target:
            yield target
        if kind is not None and kind_of(part) != kind:
            raise rejection


def has_content(name: str) -> bool:
    """Return whether `name` is a non-empty regular file."""
    return name != STREAM and Path(name).is_file() and Path(name).stat().st_size > 0


def selection_of(arguments: argparse.Namespace) -> tuple[ChunkRanges, tuple[int, int] | None]:
    """Return the part of the content that the flags select, as (ranges of 1 KiB chunks, byte range).

    The flags are `--chunks`, or `--start` and `--len`. By default everything is selected. The byte range is None unless
    `--start` or `--len` was given.
    """
    if arguments.chunks is not None:
        if arguments.start is not None or arguments.len is not None:
            raise WrongArgument("give either --chunks, or --start and --len, not both")
        return ChunkRanges.of(arguments.chunks), None
    if arguments.start is None and arguments.len is None:
        return EVERYTHING, None
    start = arguments.start or 0
    if arguments.len is None:
        return ChunkRanges.of([(start // CHUNK_BYTES, None)]), (start, 2**64)
    return ChunkRanges.of_bytes(start, arguments.len), (start, start + arguments.len)


def chunks_text(selection: ChunkRanges) -> str:
    """Format ranges of 1 KiB chunks in the syntax of `--chunks`, such as `0-15,40,96-`, with inclusive ends."""
    parts = []
    for start, end in selection.ranges():
        if end is None:
            parts.append(f"{start}-")
        else:
            parts.append(str(start) if end == start + 1 else f"{start}-{end - 1}")
    return ",".join(parts)


def damage_fields(damage: Damage) -> dict[str, Any]:
    """Return the `--json` fields that describe one part of a file or its hash tree that failed verification."""
    return {
        "kind": damage.kind, "item": damage.item, "start": damage.start, "length": damage.length,
        "number": damage.number, "text": str(damage),
    }  # fmt: skip

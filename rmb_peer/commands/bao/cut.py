"""`rmb-peer bao slice` and `decode`: extract and verify parts of a file.

`slice` writes a range of a file with the hashes that prove it. `decode` verifies such data and writes the content.
"""

import argparse
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO

from rmb_peer.bao.core import CombinedStore, Decoder, Proven, Store, VerificationFailed, extract
from rmb_peer.bao.files.reading import FileBytes, stream_as_it_comes
from rmb_peer.commands.bao.common import (
    PIECE_BYTES,
    PROG,
    STREAM,
    JsonReport,
    damage_fields,
    has_content,
    output,
    selection_of,
    source_name,
)
from rmb_peer.commands.bao.stored import open_stored
from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, complain
from rmb_peer.runtime.display.progress import progress


def cut(arguments: argparse.Namespace) -> int:
    """Run `bao slice`: write the selected range with the hashes needed to verify it. Return the exit code."""
    outcome = JsonReport(arguments)
    selection, _ = selection_of(arguments)
    written = 0
    with ExitStack() as stack:
        content = stack.enter_context(FileBytes(arguments.file))
        store: Store
        if arguments.outboard is None:
            store = CombinedStore(content.read_at, arguments.chunk_log)
        else:
            stored = open_stored(arguments, content, stack.enter_context(FileBytes(arguments.outboard)))
            if stored.wrong_size:  # a slice begins with the size
                complain(PROG, stored.wrong_size)
                return EXIT_FAILED
            store = stored.store
        target = stack.enter_context(output(arguments.out, inputs=[arguments.file, arguments.outboard]))
        for piece in extract(store, arguments.root, selection, chunk_log=arguments.slice_log):
            target.write(piece)
            written += len(piece)
    outcome.fields |= {"out": arguments.out, "written_bytes": written}
    lines = [f"{written} bytes written to {arguments.out}"] if arguments.out != STREAM else []
    outcome.tell(written, lines, output_is_taken=arguments.out == STREAM)
    return EXIT_OK


def decode(arguments: argparse.Namespace) -> int:
    """Run `bao decode`: verify content interleaved with its hashes, and write it without them. Return the exit code."""
    outcome = JsonReport(arguments)
    selection, window = selection_of(arguments)
    decoder = Decoder(arguments.root, chunk_log=arguments.chunk_log, selection=selection, window=window)
    written = 0
    damage = None
    replaces = has_content(arguments.out)
    with ExitStack() as stack:
        if arguments.file == STREAM:
            source: BinaryIO = sys.stdin.buffer
        else:
            source = stack.enter_context(Path(arguments.file).open("rb", buffering=0))
        try:
            # Verified data is written immediately and kept, so that a consumer need not wait for the end.
            with (
                output(arguments.out, keep_part=True, inputs=[arguments.file]) as target,
                progress("decoding", None, not arguments.quiet) as advance,
            ):
                for piece in stream_as_it_comes(source, PIECE_BYTES):
                    for proven in decoder.feed(piece):
                        if isinstance(proven, Proven):
                            target.write(proven.data)
                            written += len(proven.data)
                    advance(len(piece))
                    if decoder.done:
                        break
                decoder.finish()
        except VerificationFailed as error:
            damage = error.damage
    outcome.fields |= {"out": arguments.out, "good": damage is None, "size": decoder.size}
    if damage is not None:
        outcome.fields["damage"] = [damage_fields(damage)]
        unchanged = f"; {arguments.out} was not changed" if replaces else ""
        complain(PROG, f"{source_name(arguments)}{damage}; {written} bytes before it are verified{unchanged}")
    lines = [f"{written} bytes written to {arguments.out}"] if arguments.out != STREAM and damage is None else []
    outcome.tell(written, lines, output_is_taken=arguments.out == STREAM)
    return EXIT_OK if damage is None else EXIT_FAILED

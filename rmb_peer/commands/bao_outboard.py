"""Recognition of a damaged outboard, so that `bao repair` writes hashes into no other file."""

import argparse
from collections.abc import Sequence
from pathlib import Path

from rmb_peer.bao.core import Check, OutboardEncoder, OutboardStore, WrongArgument
from rmb_peer.bao.core.engines.constants import PAIR_BYTES
from rmb_peer.bao.core.geometry import HEADER_BYTES, group_bytes, pairs_bytes
from rmb_peer.bao.core.layout import Order
from rmb_peer.bao.files.reading import FileBytes
from rmb_peer.commands.bao_common import PIECE_BYTES, STREAM
from rmb_peer.commands.shared.payload_text import printable

SAMPLES = 64
"""The number of content groups whose hashes are looked up in an outboard with a damaged root."""

BLOCK_BYTES = 4096
"""The bytes by which a crash may leave a blank file longer than its outboard."""

_FORMATS: dict[tuple[Order, int], str] = {
    ("pre", 0): "--order pre, without --with-size",
    ("pre", HEADER_BYTES): "--order pre --with-size",
    ("post", 0): "--order post",
}


def require_outboard(
    arguments: argparse.Namespace, check: Check, store: OutboardStore, outboard: FileBytes, copies: Sequence[FileBytes]
) -> None:
    """Raise `WrongArgument` unless `outboard` may be overwritten. `copies` are the files that have the content."""
    path = Path(arguments.outboard)
    name = printable(str(path))
    inputs = arguments.file, arguments.copy, arguments.from_slice
    if not any(path.samefile(one) for one in inputs if one not in (None, STREAM)):
        if store.groups == 1:
            return
        _require_format(name, check, store, outboard)
        has_own_name = path.resolve() == Path(f"{arguments.file}.bao{store.chunk_log}").resolve()
        if has_own_name or _has_root(check, store) or _is_blank(store, outboard):
            return
        if any(_has_hash_of(check, store, copy) for copy in copies):
            return
    raise WrongArgument(
        f"{name} is not an outboard for this root, and is not overwritten: "
        "give the file that `bao encode` wrote, or an empty one; a copy goes after --from"
    )


def _require_format(name: str, check: Check, store: OutboardStore, outboard: FileBytes) -> None:
    """Raise `WrongArgument` if `outboard` has this root's tree in a format other than that of `store`."""
    flags = [
        text
        for (order, pairs_at), text in _FORMATS.items()
        if _has_root(
            check, OutboardStore(store.content, outboard.read_at, store.size, store.chunk_log, order, pairs_at)
        )
    ]
    has_size_header = outboard.read_at(0, HEADER_BYTES) == store.size.to_bytes(HEADER_BYTES, "little")
    if has_size_header and outboard.size > HEADER_BYTES + pairs_bytes(store.size, store.chunk_log):
        raise WrongArgument(
            f"{name} is longer than the tree, and is not overwritten: "
            "use `bao decode` for a combined encoding, or give an empty file as the outboard"
        )
    if flags and not _has_root(check, store):
        raise WrongArgument(f"{name} has its hashes in another format: use {flags[0]}")


def _has_root(check: Check, store: OutboardStore) -> bool:
    pair = store.pair(0, store.groups)
    return len(pair) == PAIR_BYTES and check.engine.parent(pair, root=True) == check.whole.cv


def _is_blank(store: OutboardStore, outboard: FileBytes) -> bool:
    if outboard.size > pairs_bytes(store.size, 0) + BLOCK_BYTES:  # a sparse image is no outboard
        return False
    pieces = (bytes(outboard.read_at(start, PIECE_BYTES)) for start in range(0, outboard.size, PIECE_BYTES))
    return not any(piece.strip(b"\x00\xff") for piece in pieces)


def _has_hash_of(check: Check, store: OutboardStore, copy: FileBytes) -> bool:
    """Return whether the outboard has the hash of a sampled group of `copy` at that group's position."""
    length = group_bytes(store.chunk_log)
    paired = store.groups - store.groups % 2
    for group in range(0, paired, paired // SAMPLES + 1):
        if data := copy.read_at(group * length, length):
            encoder = OutboardEncoder(store.chunk_log, check.engine, group << store.chunk_log)
            list(encoder.update(data))
            first = group - group % 2
            if encoder.finish(root=False).root in store.pair(first, first + 2):
                return True
    return False

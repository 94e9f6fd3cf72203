"""Recognition of a damaged outboard, so that `bao repair` writes hashes into no other file."""

import argparse
from collections.abc import Sequence
from pathlib import Path

from rmb_peer.bao.core import Check, CombinedStore, OutboardStore, WrongArgument, proven_blocks
from rmb_peer.bao.core.constants import CV_BYTES, PAIR_BYTES
from rmb_peer.bao.core.geometry import HEADER_BYTES, pairs_bytes
from rmb_peer.bao.core.hashing import parent_cv
from rmb_peer.bao.core.layout import Order
from rmb_peer.bao.files.reading import FileBytes
from rmb_peer.commands.bao.common import STREAM
from rmb_peer.runtime.display.printable import printable

SAMPLES = 64
SAMPLE_BYTES = 64 * PAIR_BYTES
"""The number and size of the ranges of a file in which linked tree nodes are searched."""

_LINKED_BYTES = 3 * PAIR_BYTES  # the shortest start of a tree that has a node and its parent in either order


def require_outboard(
    arguments: argparse.Namespace, check: Check, store: OutboardStore, outboard: FileBytes, copies: Sequence[FileBytes]
) -> None:
    """Raise `WrongArgument` unless `outboard` may be overwritten. `copies` are the files that have the content."""
    name = printable(str(arguments.outboard))
    if _is_combined(check, store, outboard):
        raise WrongArgument(f"{name} is a combined encoding, and is not overwritten: use `bao decode`")
    inputs = arguments.file, arguments.copy, arguments.from_slice
    if not any(Path(arguments.outboard).samefile(one) for one in inputs if one not in (None, STREAM)):
        if store.groups == 1 or _has_root(check, store):
            return
        other = OutboardStore(store.content, outboard.read_at, store.size, store.chunk_log, _other_order(store))
        if _has_root(check, other):
            raise WrongArgument(f"{name} has its hashes in another order: use --order {other.order}")
        if _may_be_tree(check, store, outboard) or _is_start_of_tree(check, store, outboard, copies):
            return
    raise WrongArgument(
        f"{name} is not an outboard for this root, and is not overwritten: "
        "give the file that `bao encode` wrote, or an empty one; a copy goes after --from"
    )


def is_proven(arguments: argparse.Namespace, check: Check, store: OutboardStore, outboard: FileBytes) -> bool:
    """Return whether `outboard` has this root and the length of its tree, so that it can be nothing else."""
    length = pairs_bytes(store.size, store.chunk_log) + (HEADER_BYTES if arguments.with_size else 0)
    return store.groups == 1 or (outboard.size == length and _has_root(check, store))


def _is_combined(check: Check, store: OutboardStore, outboard: FileBytes) -> bool:
    """Return whether `outboard` has the size header, and a combined encoding's length or its first group of content."""
    length = HEADER_BYTES + pairs_bytes(store.size, store.chunk_log) + store.size
    if not store.size or outboard.read_at(0, HEADER_BYTES) != store.size.to_bytes(HEADER_BYTES, "little"):
        return False
    combined = Check(CombinedStore(outboard.read_at, store.chunk_log), check.whole.cv)
    return outboard.size == length or combined.edge(last=False) is None


def _other_order(store: OutboardStore) -> Order:
    return "post" if store.order == "pre" else "pre"


def _has_root(check: Check, store: OutboardStore) -> bool:
    pair = store.pair(0, store.groups)
    return len(pair) == PAIR_BYTES and parent_cv(pair, root=True) == check.whole.cv


def _may_be_tree(check: Check, store: OutboardStore, outboard: FileBytes) -> bool:
    """Return whether `outboard` has the tree's length, is blank, or has a node of any tree beside its parent."""
    length = pairs_bytes(store.size, store.chunk_log)
    if outboard.size in (length, length + HEADER_BYTES):
        return True
    step = SAMPLE_BYTES * (min(outboard.size, length) // (SAMPLES * SAMPLE_BYTES) + 1)
    samples = [bytes(outboard.read_at(store.pairs_at + number * step, SAMPLE_BYTES)) for number in range(SAMPLES)]
    if set(b"".join(samples)) <= {0x00, 0xFF}:
        return outboard.size <= pairs_bytes(store.size, 0) + SAMPLE_BYTES  # a sparse image is no outboard
    return any(
        parent_cv(sample[start : start + PAIR_BYTES], root=False) in sample
        for sample in samples
        for start in range(0, len(sample) - PAIR_BYTES + 1, PAIR_BYTES)
    )


def _is_start_of_tree(check: Check, store: OutboardStore, outboard: FileBytes, copies: Sequence[FileBytes]) -> bool:
    """Return whether `outboard` is too short for linked nodes, and no intact content contradicts its first hash."""
    if outboard.size >= _LINKED_BYTES + HEADER_BYTES:
        return False
    blocks = next(filter(None, (proven_blocks(check, check.whole, copy.read_at) for copy in copies)), None)
    start = bytes(outboard.read_at(store.pairs_at, CV_BYTES))
    return blocks is None or min(blocks, key=store.position).in_order(store.order).startswith(start)

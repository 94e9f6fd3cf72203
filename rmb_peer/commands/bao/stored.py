"""Opening of a file with its outboard, including recovery of the content size if the file was truncated or grew.

The outboard's length gives the number of chunk groups (the leaves of the hash tree), which narrows down the original
size. Each candidate size can then be tested against the root hash.
"""

import argparse
from collections.abc import Callable
from dataclasses import dataclass

from rmb_peer.bao.core import Check, Damage, OutboardStore, Truncated, WrongArgument
from rmb_peer.bao.core.constants import PAIR_BYTES
from rmb_peer.bao.core.geometry import CHUNK_LOG_MAX, HEADER_BYTES, group_bytes, pairs_bytes
from rmb_peer.bao.files.reading import FileBytes
from rmb_peer.commands.bao.common import source_name
from rmb_peer.runtime.display.printable import printable


@dataclass(frozen=True, slots=True)
class OpenedContent:
    """A file opened together with its outboard (its separately stored BLAKE3 hash tree).

    Attributes:
        store: reads the file and the outboard. It assumes that the content has `store.size` bytes.
        wrong_size: normally empty. It is an error message if the file's size has changed and the original size is
            unknown. `store.size` is then the most bytes that the outboard could cover. Only the last leaf of the tree
            cannot be verified in that case.
    """

    store: OutboardStore
    wrong_size: str = ""


def open_stored(
    arguments: argparse.Namespace,
    content: FileBytes,
    outboard: FileBytes,
    copy: FileBytes | None = None,
    slice_size: Callable[[], int | None] = lambda: None,
) -> OpenedContent:
    """Open a file with its outboard (its separately stored BLAKE3 hash tree), and determine the content's original
    size.

    Args:
        arguments: the outboard format, the root hash, and optionally the size.
        content: the file.
        outboard: the file's hash tree.
        copy: another copy of the file, whose size may be the original size.
        slice_size: reads the size stated in a slice (a byte range with its proof); called if there is no copy and the
            file's own size does not verify.

    Raises:
        Truncated: the outboard is too short to contain its size header.
        WrongArgument: the outboard was made with another leaf size (chunk log).
    """
    log = arguments.chunk_log
    has = outboard.size
    pairs_at = HEADER_BYTES if arguments.with_size and arguments.order == "pre" else 0

    def store(size: int, of: FileBytes = content) -> OutboardStore:
        return OutboardStore(of.read_at, outboard.read_at, size, log, arguments.order, pairs_at)

    def damage(size: int, *, last: bool, of: FileBytes = content) -> Damage | None:
        return Check(store(size, of), arguments.root).edge(last)

    front = HEADER_BYTES if arguments.with_size else 0
    size = _declared_size(arguments, outboard)
    if size is None:
        size = content.size
        fits = pairs_bytes(size, log) == has
        if fits and damage(size, last=True) is None:
            return OpenedContent(store(size))
        other = slice_size() if copy is None else copy.size
        if (
            other is not None
            and pairs_bytes(other, log) == has
            and (not fits or copy is None or damage(other, last=True, of=copy) is None)
        ):
            return OpenedContent(store(other))
        if not fits and has and has % PAIR_BYTES == 0:
            most = (has // PAIR_BYTES + 1) * group_bytes(log)
            if damage(most, last=True) is None:
                return OpenedContent(store(most))
            if _is_possible(damage(most, last=False), lambda: not _fitting_logs(size, has)):
                return OpenedContent(store(most), _wrong_size_text(arguments, size, most - group_bytes(log), most))
    if has and pairs_bytes(size, log) + front != has and (logs := _fitting_logs(size, has - front)):
        raise WrongArgument(
            f"{printable(str(arguments.outboard))} has {has} bytes, and for chunk log {log} it should have "
            f"{pairs_bytes(size, log) + front}: use --chunk-log {logs[0]}"
        )
    return OpenedContent(store(size))


def _declared_size(arguments: argparse.Namespace, outboard: FileBytes) -> int | None:
    """Return the content size given by `--size` or by the header of the hash tree file (`outboard`), or else None."""
    header = b""
    if arguments.with_size:
        header = outboard.read_at(0 if arguments.order == "pre" else max(0, outboard.size - HEADER_BYTES), HEADER_BYTES)
        if len(header) < HEADER_BYTES:
            raise Truncated(Damage("truncated", "header"))
    if arguments.size is not None:
        return int(arguments.size)
    return int.from_bytes(header, "little") if header else None


def _is_possible(first_group: Damage | None, has_no_other_reason: Callable[[], bool]) -> bool:
    """Return whether a guess at a file's original size is plausible.

    The caller has used the guess to verify the file's first chunk group (the first leaf of the hash tree). The guess is
    plausible if that group is intact. If the group is truncated, `has_no_other_reason` decides.

    Args:
        first_group: the damage found in that group, or None if it is intact.
        has_no_other_reason: returns true if no other leaf size would explain the length of the stored hash tree.
    """
    if first_group is None:
        return True
    return (first_group.kind, first_group.item) == ("truncated", "leaf") and has_no_other_reason()


def _fitting_logs(size: int, pairs: int) -> list[int]:
    return [log for log in range(CHUNK_LOG_MAX + 1) if pairs_bytes(size, log) == pairs]


def _wrong_size_text(arguments: argparse.Namespace, has: int, above: int, most: int) -> str:
    what = "short, perhaps a copy that was cut off" if has <= above else "long"
    return (
        f"{source_name(arguments)}the file is too {what}: it has {has} bytes, but its outboard is for {above + 1} to "
        f"{most}; give the right size with --size, or repair it with --from and an intact copy"
    )

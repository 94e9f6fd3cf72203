"""Finds the parts of an append-only file that Valkey cannot load. This module does no I/O."""

import re
from collections.abc import Iterator
from mmap import mmap
from typing import NamedTuple

_COMMAND = re.compile(rb"\*(\d{1,99})\r\n|#[^\n\0]*\n")
_ARGUMENT = re.compile(rb"\$(\d{1,10})\r\n")
_TRANSACTION = re.compile(rb"(?i)\*0*1\r\n\$\d\r\n(?:(multi)|exec)\r\n")
_UNFINISHED = re.compile(rb"(?:[*$]\d*\r?)?\Z")
_GAP = re.compile(rb"\0++(?=\*\d+\r\n\$)")
_RESUME = re.compile(rb"\*(?:(?<=\0\*)\d+\r\n\$|1\r\n\$5\r\n(?i:multi)\r\n)")
"""The first command after zero bytes, or the start of a transaction."""

_ECHO = b"*2\r\n$4\r\nECHO\r\n$%08d\r\n"
_ECHO_BYTES_MIN = len(_ECHO % 0) + 2
ECHO_BYTES_MAX = 8 * 1024 * 1024


class Damage(NamedTuple):
    """A range of bytes between whole transactions. A gap has only zeros, where a short write was taken back."""

    start: int
    end: int
    is_gap: bool


def find_damage(data: bytes | mmap, *, is_newest: bool) -> Iterator[Damage]:
    """Yield the damaged ranges in order. The newest file may end in an unfinished write, which Valkey drops."""
    start = 0
    is_first = True  # the truncation before any later gap has cut off stored commands
    while start < len(data):
        end, is_whole = _read_transaction(data, start)
        if not is_whole:
            if is_newest and _UNFINISHED.match(data, end):
                return
            resumed = _RESUME.search(data, max(end, start + 1))
            end = resumed.start() if resumed else len(data)
            yield Damage(start, end, is_first and _GAP.match(data, start) is not None)
            is_first = False
        start = end


def _read_transaction(data: bytes | mmap, offset: int) -> tuple[int, bool]:
    """Return where a transaction or single command ends, and whether it is whole.

    A damaged argument ends at its stated length, so that its content cannot pass for commands.
    """
    is_open = False
    while command := _COMMAND.match(data, offset):
        if boundary := _TRANSACTION.match(data, offset):
            is_open = bool(boundary[1])
        offset = command.end()
        for _ in range(int(command[1] or 0)):
            if not (argument := _ARGUMENT.match(data, offset)):
                return offset, False
            offset = argument.end() + int(argument[1]) + 2
            if data[offset - 2 : offset] != b"\r\n":
                return offset, False
        if not is_open:
            return offset, True
    return offset, False


def gap_patches(gap: Damage) -> Iterator[tuple[int, bytes]]:
    """Yield the offsets and bytes that turn a gap into commands without effect.

    A gap takes no space, and can be larger than its disk. So its zeros stay, as arguments of `ECHO`.
    """
    for start in range(gap.start, gap.end, ECHO_BYTES_MAX):
        size = min(ECHO_BYTES_MAX, gap.end - start)
        if size < _ECHO_BYTES_MIN:
            yield start, b"*" + b"0" * size  # leading zeros for the next command's number of arguments
        else:
            yield start, _ECHO % (size - _ECHO_BYTES_MIN)
            yield start + size - 2, b"\r\n"

"""Errors of Bao verification (spec bao D).

Bad data causes two kinds of failure, a hash mismatch or truncation; a third error is for invalid arguments. Errors from
the functions that read the bytes propagate unchanged.
"""

from dataclasses import dataclass
from typing import Literal

from rmb_peer.protocol.errors import BadRequest, PeerError

Item = Literal["header", "parent", "leaf"]
Kind = Literal["hash mismatch", "truncated"]


@dataclass(frozen=True, slots=True)
class Damage:
    """Description of the first part of a Bao encoding (header, parent node or leaf) that failed verification.

    Attributes:
        kind: whether the item was complete but corrupt, or the source ended before it was complete.
        item: the size header, a parent node, or leaf content.
        start: byte offset of the item's subtree in the content, assuming the claimed size; `None` for a header.
        length: bytes of content that the subtree covers; `None` for a header.
        number: node number of a parent (spec bao C2), or index of a leaf's first chunk; `None` for a header.
    """

    kind: Kind
    item: Item
    start: int | None = None
    length: int | None = None
    number: int | None = None

    def __str__(self) -> str:
        if self.item == "header" or self.start is None or self.length is None:
            return f"{self.kind} at the header"
        name = "node" if self.item == "parent" else "chunk"
        return (
            f"{self.kind} at {self.item} ({name} {self.number}), which covers bytes {self.start} to "
            f"{self.start + self.length}"
        )


class VerificationFailed(PeerError):
    """Error for data that does not match the root hash.

    Attributes:
        damage: the item that failed, and its position.
    """

    code = 422

    def __init__(self, damage: Damage) -> None:
        super().__init__(str(damage))
        self.damage = damage


class HashMismatch(VerificationFailed):
    """Error for a leaf or parent node that was read completely but does not have the expected hash."""


class Truncated(VerificationFailed):
    """Error for Bao input that ends too early: within the size header, a hash tree node or a block of content."""


class WrongArgument(BadRequest):
    """Error for an invalid argument, raised before any data is read. The message states the valid values."""


class CompilerFailed(Exception):
    """Error for a process in which numba cannot start. The message has numba's own error."""


def failure(damage: Damage) -> VerificationFailed:
    """Return the exception that corresponds to `damage`: `HashMismatch` or `Truncated`."""
    return (HashMismatch if damage.kind == "hash mismatch" else Truncated)(damage)

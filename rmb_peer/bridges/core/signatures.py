"""One ed25519 signature for several records, in a form that lets each of them be handed on alone (spec bridge 2.1).

Signing and checking cost more than all the rest that is done to a small message. So up to eight records that are sent
together are signed as a hash tree: the signature covers its root, and each record carries the hashes that lead there.
A record that is sent alone is signed itself.
"""

from collections.abc import Iterator, Sequence
from hashlib import sha256
from typing import TYPE_CHECKING

from rmb_peer.bridges.core.errors import BadRecord

if TYPE_CHECKING:
    from nacl.signing import SigningKey

GROUP = 8
"""Records under one signature. Twice as many would save 4 µs for each, and make it 32 bytes larger in every store."""

SIGNATURE_BYTES = 64
HASH_BYTES = 32
PATH_BYTES_MAX = HASH_BYTES * 8
"""A reader takes trees of up to 256 records."""

ROOT = b"RB tree\x01"
"""Before the root, where it is signed: no record begins like that."""

_LEAF, _NODE = b"\x00", b"\x01"


def sign(key: "SigningKey", records: Sequence[bytes]) -> Iterator[bytes]:
    """A signature for each of these records, in their order."""
    for start in range(0, len(records), GROUP):
        group = records[start : start + GROUP]
        if len(group) == 1:
            yield bytes(key.sign(group[0]).signature)
            continue
        root, paths = _tree([sha256(_LEAF + data).digest() for data in group])
        signature = bytes(key.sign(ROOT + root).signature)
        for path in paths:
            yield signature + path


def _tree(row: list[bytes]) -> tuple[bytes, list[bytes]]:
    """The root over these hashes, and for each the neighbours on its way there."""
    paths = [b""] * len(row)
    width = 1  # leaves below each node of the row
    while len(row) > 1:
        above = []
        for place in range(0, len(row) - 1, 2):
            left, right = row[place : place + 2]
            above.append(_node(left, right))
            middle = (place + 1) * width
            for leaf in range(place * width, min(middle + width, len(paths))):
                paths[leaf] += right if leaf < middle else left
        if len(row) % 2:
            above.append(row[-1])  # without a neighbour it goes up as it is
        row, width = above, 2 * width
    return row[0], paths


def _node(one: bytes, other: bytes) -> bytes:
    """The smaller hash goes first, so that a path does not have to say which side it is on."""
    return sha256(_NODE + one + other if one < other else _NODE + other + one).digest()


class Verifier:
    """Checks the signatures of one author; that of a tree once, however many of its records come."""

    def __init__(self, author: bytes) -> None:
        """Believe this ed25519 public key."""
        self._author = author
        self._known: tuple[bytes, bytes] | None = None

    def check(self, data: bytes, signature: bytes) -> None:
        """Check one record.

        Raises:
            BadRecord: its author has not signed it.
        """
        path = signature[SIGNATURE_BYTES:]
        if len(signature) < SIGNATURE_BYTES or len(path) % HASH_BYTES or len(path) > PATH_BYTES_MAX:
            raise BadRecord("a signature of an impossible length")
        if not path:
            if data.startswith(ROOT):
                raise BadRecord("the root of a tree is no record")
            self._check(data, signature)
            return
        root = sha256(_LEAF + data).digest()
        for start in range(0, len(path), HASH_BYTES):
            root = _node(root, path[start : start + HASH_BYTES])
        signed = root, signature[:SIGNATURE_BYTES]
        if signed != self._known:
            self._check(ROOT + root, signed[1])
            self._known = signed

    def _check(self, data: bytes, signature: bytes) -> None:
        from nacl.bindings import crypto_sign_open
        from nacl.exceptions import BadSignatureError

        try:
            crypto_sign_open(signature + data, self._author)
        except (BadSignatureError, ValueError, TypeError):
            raise BadRecord(f"the signature is not of the author {self._author.hex()}") from None

"""Batch signatures: one ed25519 signature for several records, each verifiable on its own (spec bridge 2.1).

Signing and verifying dominate the cost of a small message. So up to eight records that are sent together form a Merkle
tree: the signature covers its root, and each record carries its Merkle path. A single record is signed directly.
"""

from collections.abc import Iterator, Sequence
from hashlib import sha256
from typing import TYPE_CHECKING

from rmb_peer.bridges.core.errors import BadRecord

if TYPE_CHECKING:
    from nacl.signing import SigningKey

GROUP = 8
"""Number of messages that share one signature, through a Merkle tree.

Doubling it would save 4 µs per message, but add 32 bytes to each stored signature.
"""

SIGNATURE_BYTES = 64
HASH_BYTES = 32
PATH_BYTES_MAX = HASH_BYTES * 8
"""Maximum size of the Merkle proof that links one message to the signature of its batch; enough for batches of 256
messages.
"""

ROOT = b"RB tree\x01"
"""Bytes that are put before the Merkle root of a batch of messages when it is signed.

No encoded message starts with them, so a batch's signature cannot be mistaken for that of a single message.
"""

_LEAF, _NODE = b"\x00", b"\x01"


def sign(key: "SigningKey", records: Sequence[bytes]) -> Iterator[bytes]:
    """Sign encoded messages in batches, and yield each message's signature with its Merkle path, in order."""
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
    """Build a Merkle tree over the leaf hashes; return its root and the Merkle path of each leaf."""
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
            above.append(row[-1])  # a node without a sibling moves up unchanged
        row, width = above, 2 * width
    return row[0], paths


def _node(one: bytes, other: bytes) -> bytes:
    """Return the parent hash of two Merkle tree nodes. They are sorted first, so a proof needs no left/right flags."""
    return sha256(_NODE + one + other if one < other else _NODE + other + one).digest()


class Verifier:
    """Verifier of one author's message signatures. It caches the last Merkle root, so a batch is verified once."""

    def __init__(self, author: bytes) -> None:
        """Verify against `author`, an ed25519 public key."""
        self._author = author
        self._known: tuple[bytes, bytes] | None = None

    def check(self, data: bytes, signature: bytes) -> None:
        """Verify the signature of one encoded message.

        Raises:
            BadRecord: the signature is invalid.
        """
        path = signature[SIGNATURE_BYTES:]
        if len(signature) < SIGNATURE_BYTES or len(path) % HASH_BYTES or len(path) > PATH_BYTES_MAX:
            raise BadRecord("the signature has an invalid length")
        if not path:
            if data.startswith(ROOT):
                raise BadRecord("expected a record, not a signed Merkle root")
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

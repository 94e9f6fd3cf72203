"""Batch signatures: one ed25519 signature for several records, each verifiable on its own (spec bridge 2.1).

Signing and verifying dominate the cost of a small message. So up to 64 records that are sent together form a Merkle
tree: the signature covers its root, and each record carries its Merkle path. A single record is signed directly.
A subscriber that needs no signature for each record can ask for one signature over the whole response (`Signing`).
"""

from collections.abc import Iterator, Sequence
from enum import IntEnum
from hashlib import sha256
from typing import TYPE_CHECKING

from rmb_peer.bridges.core.errors import BadRecord

if TYPE_CHECKING:
    from nacl.signing import SigningKey

GROUP = 8
LARGE_GROUP = 64
"""Number of messages that share one signature, through a Merkle tree. Each doubling adds a hash to every path."""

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

BATCH = b"RB batch\x01"
"""Bytes that are put before the hash of all records in a response when it is signed as a whole."""

DIGEST_BYTES = 16
"""Size of the hash that is stored with a record instead of a signature, if its response was signed as a whole."""

_LEAF = b"\x00"
_NODE = b"\x01"


class Signing(IntEnum):
    """Which records of a response carry a signature.

    Attributes:
        EACH: every record, with its Merkle path.
        GROUPS: the first record of each group, without a path. The receiver computes the paths.
        BATCH: the first record, for the whole response. No record can be verified on its own.
        LARGE_GROUPS: like `GROUPS`, with groups of `LARGE_GROUP`.
    """

    EACH = 0
    GROUPS = 1
    BATCH = 2
    LARGE_GROUPS = 3


def sign(key: "SigningKey", records: Sequence[bytes], signing: Signing = Signing.EACH) -> Iterator[bytes]:
    """Sign encoded messages, and yield the signature to send with each, in order.

    Unless `signing` is `EACH`, only the first message of a group or batch has a signature. Yield empty bytes for the
    others.
    """
    size = _group_size(signing, len(records))
    for start in range(0, len(records), size):
        signed, rows = _signed(group := records[start : start + size], signing)
        signature = bytes(key.sign(signed).signature)
        yield from _proofs(signature, rows) if signing == Signing.EACH else [signature, *[b""] * (len(group) - 1)]


def digest(data: bytes) -> bytes:
    """Return the short hash of an encoded message. It shows that a stored copy is unchanged, but not who wrote it."""
    return sha256(_LEAF + data).digest()[:DIGEST_BYTES]


def _group_size(signing: int, count: int) -> int:
    """Return how many of a response's `count` messages share one signature."""
    if signing == Signing.BATCH:
        return max(1, count)
    return LARGE_GROUP if signing == Signing.LARGE_GROUPS else GROUP


def _signed(group: Sequence[bytes], signing: int) -> tuple[bytes, list[list[bytes]]]:
    """Return the bytes to sign for a group of encoded messages, and the rows of hashes below them, the leaves first."""
    if len(group) == 1 and signing != Signing.BATCH:
        return group[0], []
    row = [sha256(_LEAF + data).digest() for data in group]
    rows = []
    if signing == Signing.BATCH:
        return BATCH + sha256(b"".join(row)).digest(), [row]
    while len(row) > 1:
        rows.append(row)
        row = [*map(_node, row[::2], row[1::2]), *row[len(row) // 2 * 2 :]]  # a node without a sibling moves up
    return ROOT + row[0], rows


def _proofs(signature: bytes, rows: list[list[bytes]]) -> list[bytes]:
    """Return for each leaf of a Merkle tree the signature, followed by the leaf's path."""
    paths = [b""]
    for row in reversed(rows):
        siblings = [*row, b""]
        paths = [siblings[at ^ 1] + paths[at // 2] for at in range(len(row))]
    return [signature + path for path in paths]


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
            if data.startswith((ROOT, BATCH)):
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

    def check_all(self, records: Sequence[bytes], signatures: Sequence[bytes], signing: int) -> list[bytes]:
        """Verify the signatures of the encoded messages (`records`) of one response.

        `signing` is the `Signing` mode with which the publisher made `signatures`.

        Return the proof to store with each message. In the mode `BATCH`, that is the message's digest. Otherwise it is
        the signature, followed by the message's Merkle path if it has one.

        Raises:
            BadRecord: a signature is invalid, or `signing` is unknown.
        """
        if signing == Signing.EACH:
            for data, signature in zip(records, signatures, strict=True):
                self.check(data, signature)
            return list(signatures)
        if signing not in tuple(Signing):
            raise BadRecord(f"the records are signed in an unknown way, number {signing}")
        size = _group_size(signing, len(records))
        found = []
        for start in range(0, len(records), size):
            if len(signature := signatures[start]) != SIGNATURE_BYTES:
                raise BadRecord("the signature has an invalid length")
            signed, rows = _signed(records[start : start + size], signing)
            self._check(signed, signature)
            found += [leaf[:DIGEST_BYTES] for leaf in rows[0]] if signing == Signing.BATCH else _proofs(signature, rows)
        return found

    def _check(self, data: bytes, signature: bytes) -> None:
        from nacl.bindings import crypto_sign_open
        from nacl.exceptions import BadSignatureError

        try:
            crypto_sign_open(signature + data, self._author)
        except (BadSignatureError, ValueError, TypeError):
            raise BadRecord(f"the signature is not of the author {self._author.hex()}") from None

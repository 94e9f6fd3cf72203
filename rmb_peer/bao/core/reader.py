"""Random access to stored content, which is verified as it is read (spec bao B4).

Only the nodes on the path to the requested bytes are read and verified.
"""

from rmb_peer.bao.core.check import Check, Subtree, children
from rmb_peer.bao.core.engines import Engine
from rmb_peer.bao.core.errors import Damage, VerificationFailed, WrongArgument, failure
from rmb_peer.bao.core.geometry import group_bytes
from rmb_peer.bao.core.hashing import subtree_cv
from rmb_peer.bao.core.store import Store


class VerifiedReader:
    """Seekable reader that verifies content against a root hash as it reads.

    Args:
        store: the content and the parent nodes.
        root: the trusted root hash.
        engine: the BLAKE3 engine; the fastest one by default.

    Raises:
        WrongArgument: the root hash has the wrong length.
    """

    def __init__(self, store: Store, root: bytes, engine: Engine | None = None) -> None:
        self._check = Check(store, root, engine)
        self._store = store
        self._group_bytes = group_bytes(store.chunk_log)
        self._path = [self._check.whole]
        self._position = 0
        self._size_is_proven = False
        self._failed: VerificationFailed | None = None

    @property
    def size(self) -> int | None:
        """The content size, or None while it is unproven: only verifying the last chunk proves it (spec bao B3, rule
        5).
        """
        return self._store.size if self._size_is_proven else None

    def tell(self) -> int:
        """Return the current read position."""
        return self._position

    def seek(self, position: int) -> None:
        """Set the read position, which may be beyond the end. Nothing is read yet.

        Raises:
            WrongArgument: the position is negative.
        """
        if position < 0:
            raise WrongArgument("a position must not be negative")
        self._position = position

    def seek_from_end(self, distance: int) -> None:
        """Verify the content size, and set the read position relative to the end.

        Args:
            distance: offset from the end; negative for positions before it.

        Raises:
            HashMismatch: the last chunk, or a parent node on the path to it, is corrupt.
            Truncated: one of them is incomplete.
            WrongArgument: the position would be negative.
        """
        self._prove_size()
        self.seek(self._store.size + distance)

    def read(self, length: int) -> bytes:
        """Read and verify `length` bytes from the current position; fewer only at the end of the content.

        Raises:
            HashMismatch: the content, or a hash tree node needed to verify it, is corrupt. The position is unchanged.
            Truncated: the content or such a node is incomplete.
            WrongArgument: the length is negative.
        """
        if length < 0:
            raise WrongArgument("a length must not be negative")
        if length == 0:
            return b""
        if self._position >= self._store.size:
            self._prove_size()
            return b""
        pieces = []
        position = self._position
        end = min(self._position + length, self._store.size)
        while position < end:
            group = position // self._group_bytes
            content = self._group(group)
            piece = content[position - group * self._group_bytes : end - group * self._group_bytes]
            pieces.append(piece)
            position += len(piece)
        if self._position + length > self._store.size:
            self._prove_size()  # a short read reveals the size
        self._position = position
        return b"".join(pieces)

    def _prove_size(self) -> None:
        if not self._size_is_proven:
            self._group(self._store.groups - 1)

    def _group(self, group: int) -> bytes:
        """Return the piece of content (chunk group) that leaf number `group` of the hash tree covers.

        It is verified first, along with every tree node between the root and that leaf.
        """
        if self._failed is not None:  # a walk that failed must not be continued (B4)
            raise self._failed
        while not self._path[-1].first <= group < self._path[-1].end:
            self._path.pop()
        while self._path[-1].end - self._path[-1].first > 1:
            pair = self._check.right_pair(self._path[-1])
            if isinstance(pair, Damage):
                raise self._fail(pair)
            left, right = children(self._path[-1], pair)
            self._path.append(left if group < left.end else right)
        return self._leaf(self._path[-1])

    def _leaf(self, leaf: Subtree) -> bytes:
        start, length = self._check.span(leaf)
        content = bytes(self._store.content(start, length))
        first = leaf.first << self._store.chunk_log
        if len(content) < length:
            raise self._fail(Damage("truncated", "leaf", start, length, first))
        if subtree_cv(self._check.engine, content, first, self._check.is_root(leaf)) != leaf.cv:
            raise self._fail(Damage("hash mismatch", "leaf", start, length, first))
        self._size_is_proven |= leaf.end == self._store.groups
        return content

    def _fail(self, damage: Damage) -> VerificationFailed:
        self._failed = failure(damage)
        return self._failed

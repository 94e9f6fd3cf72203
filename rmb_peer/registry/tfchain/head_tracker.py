"""The state machine that handles each new chain head: catch-up and reorganisations. No I/O.

Cached twins must match the best chain (spec rmb 7.5, 10.10). So the events of every block between the last processed
one and the new head are read, and parent hashes prove that none is missing. After a reorganisation, twins changed by
the abandoned blocks are invalidated. If the missed blocks are too many or unavailable, all cached twins are
invalidated.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from rmb_peer.registry.tfchain.header import Header
from rmb_peer.registry.tfchain.urls import CATCHUP_BLOCKS_MAX

BLOCK_TIME_S = 6.0
"""The chain's block interval (spec tfchain 1)."""

STALL_S = 5 * BLOCK_TIME_S
"""Seconds without a new block after which a chain node counts as stalled.

The Rust relay allows only 7 s, which a busy node can exceed (spec rmb 10.10).
"""

REMEMBERED_BLOCKS = 128
"""Number of processed blocks that are remembered, so that a chain reorganisation can be undone.

A deeper reorganisation invalidates all cached twins. The number is generous: a block is final once a few more blocks
have followed it.
"""


@dataclass(frozen=True, slots=True)
class Rest:
    """The decision to do nothing, because the block that the node announced has already been processed."""


@dataclass(frozen=True, slots=True)
class FetchHeader:
    """The decision to fetch the header of block `hash` and pass it to `HeadTracker.on_header`."""

    hash: str


@dataclass(frozen=True, slots=True)
class Replay:
    """The decision to update the cached twins from the events of these chain blocks.

    The caller applies the blocks in order, and calls `HeadTracker.on_replayed` after each.

    Attributes:
        blocks: oldest first; each is the parent of the next.
        forget: the twins changed by blocks that a chain reorganisation abandoned; drop them from the cache first.
    """

    blocks: tuple[Header, ...]
    forget: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class Flush:
    """The decision to invalidate all cached twins and continue from block `at`.

    Attributes:
        reason: a short explanation for the log.
    """

    at: Header
    reason: str


Decision = Rest | FetchHeader | Replay | Flush


@dataclass(slots=True)
class _Done:
    header: Header
    twins: frozenset[int] = field(default=frozenset())


class HeadTracker:
    """A state machine that remembers which chain blocks were processed, and decides which to process next.

    It keeps this state when the connection to the chain node is replaced.

    Attributes:
        last: the newest processed block; `None` until a node has announced a block.
    """

    def __init__(
        self,
        *,
        catchup_blocks_max: int = CATCHUP_BLOCKS_MAX,
        stall_s: float = STALL_S,
        remembered_blocks: int = REMEMBERED_BLOCKS,
        clock: Callable[[], float],
    ) -> None:
        """Create the tracker, with no block processed yet.

        Args:
            catchup_blocks_max: the maximum number of missed blocks whose events are read to catch up.
            stall_s: the time without a new block after which the node counts as stalled.
            remembered_blocks: how many processed blocks are kept, to undo them if the chain switches to a fork.
            clock: returns monotonic seconds.
        """
        self._catchup_blocks_max = catchup_blocks_max
        self._stall_s = stall_s
        self._clock = clock
        self._done: deque[_Done] = deque(maxlen=max(remembered_blocks, 1))
        self._pending: list[Header] = []
        self._progress_at = clock()

    @property
    def last(self) -> Header | None:
        """The newest block whose events were applied, or `None`."""
        return self._done[-1].header if self._done else None

    def connected(self) -> None:
        """Reset after connecting to a chain node: discard the headers of unprocessed blocks, and restart the timeout
        for the next block.
        """
        self._pending = []
        self._progress_at = self._clock()

    def patience_s(self) -> float:
        """Return the seconds left to wait for the node to announce a new block; 0 or less means that it has stalled."""
        return self._progress_at + self._stall_s - self._clock()

    def on_head(self, head: Header) -> Decision:
        """Decide what the caller must do about `head`, the newest block that the chain node has announced.

        The decision is to do nothing, fetch a missed block's header, apply blocks' events, or invalidate all cached
        twins.
        """
        last = self.last
        if last is None:
            return self._flush(head, "start")  # records read earlier may have changed since
        if self._position_of(head.hash) is not None:
            return Rest()  # a duplicate, or from a lagging node
        if head.number - last.number > self._catchup_blocks_max:
            return self._flush(head, "too many blocks were missed")
        self._pending = [head]
        return self._go_back()

    def on_header(self, header: Header) -> Decision:
        """Take the header of a missed block, fetched as a `FetchHeader` decision asked, and return the next decision.

        That is to fetch its parent too, to apply the missed blocks' events, or to invalidate all cached twins.
        """
        assert self._pending, "no header was asked for"
        child = self._pending[-1]
        if header.hash != child.parent or header.number != child.number - 1:
            return self._flush_at_head("the node's headers do not fit together")
        self._pending.append(header)
        return self._go_back()

    def on_missing(self) -> Decision:
        """Give up the catch-up, because the node lacks the header or the events of a missed block.

        Return the decision to invalidate all cached twins.
        """
        return self._flush_at_head("the node does not keep what was missed")

    def on_unreadable(self) -> Decision:
        """Return the decision to invalidate all cached twins, because a block's events cannot be decoded."""
        return self._flush_at_head("the events of a block cannot be read")

    def on_replayed(self, block: Header, twins: frozenset[int]) -> None:
        """Record `block` as processed, after the caller has applied its events as a `Replay` decision asked.

        `twins` are the ids that it changed; they are invalidated if the chain later abandons the block.
        """
        assert self._pending, "nothing is being replayed"
        assert block == self._pending[-1], "blocks are replayed in order"
        self._pending.pop()
        self._done.append(_Done(block, twins))
        self._progress_at = self._clock()

    def _go_back(self) -> Decision:
        """Decide the next step in finding the blocks that were missed before the newest announced block.

        The search follows parent hashes backwards. Return `Replay` if the parent of the oldest fetched header has been
        processed. Return `Flush` if the chain forked before the remembered blocks. Otherwise return `FetchHeader` for
        that parent.
        """
        oldest = self._pending[-1]
        known = self._position_of(oldest.parent)
        if known is not None:
            return self._replay(known)
        if oldest.number <= self._done[0].header.number + 1:
            return self._flush_at_head("the chain was reorganised too deep")
        return FetchHeader(oldest.parent)

    def _replay(self, known: int) -> Replay:
        forget: frozenset[int] = frozenset()
        while len(self._done) > known + 1:
            forget |= self._done.pop().twins
        return Replay(tuple(reversed(self._pending)), forget)

    def _flush_at_head(self, reason: str) -> Flush:
        return self._flush(self._pending[0], reason)

    def _flush(self, at: Header, reason: str) -> Flush:
        self._pending = []
        self._done.clear()
        self._done.append(_Done(at))
        self._progress_at = self._clock()
        return Flush(at, reason)

    def _position_of(self, block_hash: str) -> int | None:
        return next((i for i, done in enumerate(self._done) if done.header.hash == block_hash), None)

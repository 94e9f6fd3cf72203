"""What the connections of one program share: the path to each peer, and the memory for bytes in transit."""

from typing import NamedTuple, Protocol

from rmb_peer.connections.core import limits
from rmb_peer.protocol.path_estimate import PathEstimate

_SLACK_S = 3 * limits.ACK_DELAY_S
"""Added to the window's duration, because on a short path the delays in the programs exceed the round trip."""


class RecentPaths:
    """The estimates for peers without a connection, so that the next one need not start slowly."""

    def __init__(self) -> None:
        self._paths: dict[int, tuple[PathEstimate, float]] = {}

    def keep(self, twin: int, path: PathEstimate, now_s: float) -> None:
        """Record that the last connection to `twin` has ended."""
        self._paths.pop(twin, None)
        self._paths[twin] = path, now_s
        if len(self._paths) > limits.PATHS_KEPT_MAX:
            del self._paths[next(iter(self._paths))]

    def get(self, twin: int, now_s: float) -> PathEstimate | None:
        """Return the estimate, unless it is too old."""
        kept = self._paths.get(twin)
        return kept[0] if kept is not None and now_s - kept[1] <= limits.PATH_KEPT_S else None


class Block(NamedTuple):
    """Some bytes that a `Spill` keeps. No two blocks have the same `number`."""

    size_bytes: int
    number: int


class Spill(Protocol):
    """Space on disk for unread bytes."""

    def put(self, data: bytes) -> Block | None:
        """Store at most `PIECE_BYTES`. Return `None` if that fails."""
        ...

    def get(self, block: Block) -> bytes:
        """Return the stored bytes, or raise `OSError`."""
        ...

    def free(self, block: Block) -> None:
        """Release the space."""
        ...


class Usage:
    """The bytes that some connections hold.

    Attributes:
        unacknowledged: sent, and kept for retransmission.
        unread: received, not yet read by the program, and in memory.
        spilled: the space that further unread bytes take on disk.
        spill: the disk, in the total of a program.
        peers: the number of budgets that share it.
    """

    def __init__(self, spill: Spill | None = None) -> None:
        self.spill = spill
        self.unacknowledged = self.unread = self.spilled = self.peers = 0


class PeerBudget:
    """The share of the connections to one twin.

    Others cannot stop a peer by using up the total: it can always send a little, and receive an equal share of half
    the total. Call `close` after its last connection.
    """

    def __init__(self, total: Usage, shared: Usage | None = None, path: PathEstimate | None = None) -> None:
        """The budgets of one partner's sites have the same `shared`, and count as one peer."""
        self.path = path or PathEstimate(limits.PATH_BYTES_MIN, limits.PATH_BYTES_MAX, slack_s=_SLACK_S)
        self.small_parts = PathEstimate(limits.SMALL_PARTS_MIN, limits.SMALL_PARTS_MAX, slack_s=_SLACK_S)
        """The same path, measured in small parts: each has the size 1."""
        self._own = Usage()
        self._shared = shared or Usage()
        self._total = total
        self.spill = total.spill
        total.peers += not self._shared.peers
        self._shared.peers += 1

    def close(self) -> None:
        """Leave this peer's share to the others."""
        self._shared.peers -= 1
        self._total.peers -= not self._shared.peers

    @property
    def _share_bytes(self) -> int:
        return max(limits.PATH_BYTES_MIN, limits.TOTAL_BYTES // (2 * self._total.peers))

    def add(self, *, unacknowledged: int = 0, unread: int = 0, spilled: int = 0) -> None:
        """Account for more bytes, or fewer if a number is negative."""
        if not (unacknowledged or unread or spilled):
            return
        for usage in (self._own, self._shared, self._total):
            usage.unacknowledged += unacknowledged
            usage.unread += unread
            usage.spilled += spilled

    @property
    def should_spill(self) -> bool:
        """Whether unread bytes take enough memory to move some to disk, and the limits there allow another block."""
        has_room = self._shared.spilled < limits.DISK_PEER_BYTES and self._total.spilled < limits.DISK_TOTAL_BYTES
        return has_room and self._total.unread > limits.SPILL_FROM_BYTES

    @property
    def has_many_paused(self) -> bool:
        """Whether readers must get small pieces, because the one at which each pauses stays in memory."""
        return self._shared.spilled > limits.PEER_BYTES

    @property
    def part_bytes(self) -> int:
        """The size of the next part: small enough that a slow path acknowledges several in each round trip."""
        return max(limits.PART_BYTES_MIN, min(limits.PART_BYTES_MAX, self.path.window_bytes // 4))

    @property
    def may_send(self) -> bool:
        """Whether the path and the memory have room for another part."""
        if self._shared.unacknowledged >= limits.PEER_BYTES:
            return not self._own.unacknowledged  # one part, since only a twin's own acknowledgement wakes its writers
        is_crowded = self._total.unacknowledged >= limits.TOTAL_BYTES
        has_memory = self._own.unacknowledged < (limits.PATH_BYTES_MIN if is_crowded else limits.PEER_BYTES)
        return has_memory and self.path.in_flight_bytes < self.path.window_bytes

    def may_send_small(self, *, is_first: bool = True) -> bool:
        """Return whether the path has room for another small part. `is_first`: its connection has none in flight."""
        count = self.small_parts.in_flight_bytes
        return (is_first and count < limits.SMALL_PARTS_FIRST) or count < self.small_parts.window_bytes

    @property
    def is_overrun(self) -> bool:
        """Whether far more is unread than the windows allow."""
        own = self._shared.unread // limits.OVERRUN
        total = self._total.unread // limits.OVERRUN
        return own > limits.PEER_BYTES or (total > limits.TOTAL_BYTES and own > self._share_bytes)

    @property
    def start_bytes(self) -> int:
        """What a reader may get before it has consumed anything. It is more while there is room, or a disk."""
        free_bytes = self._free_bytes(1 if self._shared.spilled else 0.25)
        return limits.BUFFERED_BYTES + max(limits.WINDOW_BYTES_MIN, min(limits.START_BYTES, free_bytes // 16))

    def window_bytes(self, unread_bytes: int, consumed_bytes: int = 0) -> int:
        """Return the most that a connection may have unread, which has `unread_bytes` now.

        That is half of what the others leave, or else a small share of the reserve, so that it lasts for many. The last
        reserve is given in proportion to `consumed_bytes`, so that readers that pause early take little of it.
        """
        return max(
            (self._free_bytes(1) + unread_bytes) // 2,
            (self._free_bytes(limits.WITH_RESERVE) + unread_bytes) // 12,
            min((self._free_bytes(limits.WITH_LAST_RESERVE) + unread_bytes) // 4, consumed_bytes // 8),
            limits.WINDOW_BYTES_MIN,
        )

    def _free_bytes(self, factor: float) -> int:
        """Return the room for unread bytes below a multiple of the limits."""
        own = self._shared.unread
        in_total = max(factor * limits.TOTAL_BYTES - self._total.unread, factor * self._share_bytes - own)
        return int(min(factor * limits.PEER_BYTES - own, in_total))

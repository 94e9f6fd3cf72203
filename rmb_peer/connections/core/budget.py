"""What the connections of one program share: the path to each peer, and the memory for bytes in transit."""

from rmb_peer.connections.core import limits
from rmb_peer.protocol.path_estimate import PathEstimate

_SLACK_S = 3 * limits.ACK_DELAY_S
"""Added to the window's duration, because on a short path the delays in the programs exceed the round trip."""


class Usage:
    """The bytes that some connections hold.

    Attributes:
        unacknowledged: sent, and kept for retransmission.
        unread: received, and not yet read by the program.
        peers: the number of budgets that share it.
    """

    def __init__(self) -> None:
        self.unacknowledged = self.unread = self.peers = 0


class PeerBudget:
    """The share of the connections to one twin.

    Others cannot stop a peer by using up the total: it can always send a little, and receive an equal share of half
    the total. Call `close` after its last connection.
    """

    def __init__(self, total: Usage, shared: Usage | None = None) -> None:
        """The budgets of one partner's sites have the same `shared`, and count as one peer."""
        self.path = PathEstimate(limits.PATH_BYTES_MIN, limits.PATH_BYTES_MAX)
        self._own, self._shared, self._total = Usage(), shared or Usage(), total
        total.peers += not self._shared.peers
        self._shared.peers += 1

    def close(self) -> None:
        """Leave this peer's share to the others."""
        self._shared.peers -= 1
        self._total.peers -= not self._shared.peers

    @property
    def _share_bytes(self) -> int:
        return max(limits.PATH_BYTES_MIN, limits.TOTAL_BYTES // (2 * self._total.peers))

    def add(self, *, unacknowledged: int = 0, unread: int = 0) -> None:
        """Account for more bytes, or fewer if a number is negative."""
        for usage in (self._own, self._shared, self._total):
            usage.unacknowledged += unacknowledged
            usage.unread += unread

    @property
    def path_bytes(self) -> int:
        """How many bytes may be in flight."""
        return min(limits.PATH_BYTES_MAX, self.path.window_bytes + int(_SLACK_S * (self.path.bytes_per_s or 0)))

    @property
    def part_bytes(self) -> int:
        """The size of the next part: small enough that a slow path acknowledges several in each round trip."""
        return max(limits.PART_BYTES_MIN, min(limits.PART_BYTES_MAX, self.path_bytes // 4))

    @property
    def may_send(self) -> bool:
        """Whether the path and the memory have room for another part."""
        if self._shared.unacknowledged >= limits.PEER_BYTES:
            return not self._own.unacknowledged  # one part, since only a twin's own acknowledgement wakes its writers
        is_crowded = self._total.unacknowledged >= limits.TOTAL_BYTES
        has_memory = self._own.unacknowledged < (limits.PATH_BYTES_MIN if is_crowded else limits.PEER_BYTES)
        return has_memory and self.path.in_flight_bytes < self.path_bytes

    @property
    def is_overrun(self) -> bool:
        """Whether far more is unread than the windows allow."""
        own, total = self._shared.unread // limits.OVERRUN, self._total.unread // limits.OVERRUN
        return own > limits.PEER_BYTES or (total > limits.TOTAL_BYTES and own > self._share_bytes)

    def window_bytes(self, unread_bytes: int) -> int:
        """Return how much a connection may have unread: half of what the others leave. It has `unread_bytes` now."""
        own = self._shared.unread
        free_bytes = min(limits.PEER_BYTES - own, max(limits.TOTAL_BYTES - self._total.unread, self._share_bytes - own))
        return max(limits.WINDOW_BYTES_MIN, (free_bytes + unread_bytes) // 2)

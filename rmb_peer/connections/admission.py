"""The limit on the open connections of a service, of which one site cannot take all. No I/O."""

from collections import Counter

from rmb_peer.sdk.errors import ServiceError

RESERVE = 8
"""One in so many connections is kept for sites that have less than that share."""


class Admission:
    """Counts the connections of each caller; `twin` is its `share_of`."""

    def __init__(self, connections_max: int) -> None:
        self._connections_max = connections_max
        self._by_twin: Counter[int] = Counter()

    def enter(self, twin: int) -> None:
        """Count a new connection, or raise `ServiceError` if there is no room for it."""
        reserve = self._connections_max // RESERVE
        count = self._by_twin.total()
        if count >= self._connections_max - (reserve if self._by_twin[twin] >= reserve else 0):
            raise ServiceError(429, f"{count} connections are open: close some, or raise --connections-max of serve")
        self._by_twin[twin] += 1

    def leave(self, twin: int) -> None:
        """Count the end of a connection."""
        self._by_twin -= Counter({twin: 1})

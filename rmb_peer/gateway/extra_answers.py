"""Tells the answers that a program has asked for from those that a twin sends on top. Pure.

A service may answer one request several times, so a twin that was asked once could fill the store. What was asked for
is always delivered; the rest waits within the share of its sender, like its requests.
"""

from rmb_peer.queues.base import PendingRequest

RELAYS = -1
"""The sender of errors that have no source."""

REMEMBERED_MAX = 20_000
"""Answers that are counted before counting begins anew; then each twin has one more for each open request."""


class ExtraAnswers:
    """Counts answers by request and sender."""

    def __init__(self) -> None:
        self._counts: dict[tuple[str, int], int] = {}

    def payer(self, request: PendingRequest, twin: int) -> int:
        """Count an answer of a twin, or with 0 of a relay; in whose share it waits, 0 for nobody's."""
        if len(self._counts) >= REMEMBERED_MAX:
            self._counts.clear()
        key = request.uid, twin
        count = self._counts[key] = self._counts.get(key, 0) + 1
        if count == 1 or count <= (request.destinations.count(twin) if twin else len(request.destinations)):
            return 0
        return twin or RELAYS

"""Detection of surplus responses, which count against their sender's quota. No I/O.

A service may respond to one request several times, so a twin that was called once could fill Redis. Expected responses
are always delivered; surplus ones are subject to the per-sender quota, like requests.
"""

from rmb_peer.queues.base import PendingRequest

RELAYS = -1
"""The pseudo twin id that is charged for errors from relays, which have no source."""

REMEMBERED_MAX = 20_000
"""Number of counters at which all are reset. A reset allows each twin one more free response per open request."""


class ExtraAnswers:
    """A counter of responses per request and sender, used to detect surplus responses."""

    def __init__(self) -> None:
        self._counts: dict[tuple[str, int], int] = {}

    def payer(self, request: PendingRequest, twin: int) -> int:
        """Count a response from `twin` (0: a relay); return the sender whose quota it uses, or 0 if it was expected."""
        if len(self._counts) >= REMEMBERED_MAX:
            self._counts.clear()
        key = request.uid, twin
        count = self._counts[key] = self._counts.get(key, 0) + 1
        if count == 1 or count <= (request.destinations.count(twin) if twin else len(request.destinations)):
            return 0
        return twin or RELAYS

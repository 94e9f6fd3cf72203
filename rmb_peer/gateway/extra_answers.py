"""Detection of surplus responses, which count against their sender's quota. No I/O.

A service may respond to one request several times, so a twin that was called once could fill Redis. Expected responses
are always delivered; surplus ones are subject to the per-sender quota, like requests.
"""

from rmb_peer.queues.base import PendingRequest

RELAYS = -1
"""The pseudo twin id whose quota is charged for surplus error responses from relays, which have no twin id."""

REMEMBERED_MAX = 20_000
"""Maximum number of (request, twin) pairs whose responses are counted; at this size all counters are cleared.

After that, each twin can send one more response per pending request that is not charged to its quota.
"""


class ExtraAnswers:
    """A counter of responses per request and sender, used to detect surplus responses."""

    def __init__(self) -> None:
        self._counts: dict[tuple[str, int], int] = {}

    def payer(self, request: PendingRequest, twin: int) -> int:
        """Record a response to `request` from `twin` (0 for a relay), and return the twin whose quota is charged for
        it.

        Return 0 if the response was expected and so is free, and `RELAYS` for a surplus one from a relay.
        """
        if len(self._counts) >= REMEMBERED_MAX:
            self._counts.clear()
        key = request.uid, twin
        count = self._counts[key] = self._counts.get(key, 0) + 1
        if count == 1 or count <= (request.destinations.count(twin) if twin else len(request.destinations)):
            return 0
        return twin or RELAYS

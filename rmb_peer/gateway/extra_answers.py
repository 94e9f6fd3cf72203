"""Detection of surplus responses, which count against their sender's quota. No I/O.

A service may respond to one request several times, so a twin that was called once could fill Redis. Expected responses
are always delivered; surplus ones are subject to the per-sender quota, like requests.
"""

from rmb_peer.queues.base import PendingRequest

RELAYS = -1
"""The placeholder twin id for relays, which have none.

Error responses from relays beyond the number expected for a request count against this id's quota.
"""

REMEMBERED_MAX = 20_000
"""Maximum number of (request, responding twin) pairs whose responses are counted; at this size all counters are
cleared.

After the clearing, each twin can send one more response per pending request that does not count against its quota of
queued messages.
"""


class ExtraAnswers:
    """A counter of the responses per request and sender, which detects when a twin sends more responses than the
    request called for.
    """

    def __init__(self) -> None:
        self._counts: dict[tuple[str, int], int] = {}

    def payer(self, request: PendingRequest, twin: int) -> int:
        """Count a response to `request` from `twin` (0 for a relay), and return whose per-sender quota of queued
        messages it counts against.

        Return 0 if the response was expected, and so counts against no quota. For a surplus response return `twin`, or
        `RELAYS` if it came from a relay.
        """
        if len(self._counts) >= REMEMBERED_MAX:
            self._counts.clear()
        key = request.uid, twin
        count = self._counts[key] = self._counts.get(key, 0) + 1
        if count == 1 or count <= (request.destinations.count(twin) if twin else len(request.destinations)):
            return 0
        return twin or RELAYS

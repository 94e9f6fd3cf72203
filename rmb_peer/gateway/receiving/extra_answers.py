"""Detection of surplus responses, which count against their sender's quota. No I/O.

A service may respond to one request several times, so a twin that was called once could fill Redis. Expected responses
are always delivered; surplus ones are subject to the per-sender quota, like requests.
"""

from rmb_peer.queues.base import PendingRequest
from rmb_peer.runtime.concurrency.sweeper import Sweeper

RELAYS = -1
"""The placeholder twin id for relays, which have none.

Error responses from relays beyond the number expected for a request count against this id's quota.
"""

REMEMBERED_MAX = 20_000
"""Maximum number of response counters. There is one for each request and responding twin.

At this limit, and after five minutes without any response, all counters are cleared. Each twin's next response to a
pending request then counts as its first, and is not charged to its quota of queued messages.
"""


class ExtraAnswers:
    """Detects surplus responses to a request, so that they count against their sender's quota of queued messages.

    It counts the responses per request and sender.
    """

    def __init__(self) -> None:
        self._counts: dict[tuple[str, int], int] = {}
        self._sweeper = Sweeper.when_idle(self._counts.clear)

    def payer(self, request: PendingRequest, twin: int) -> int:
        """Count a response to `request`, and return the sender whose quota of queued messages is charged for it.

        `twin` is the response's sender, or 0 for a relay. An expected response is not charged, and the result is 0. For
        a surplus response the result is `twin`, or `RELAYS` if it came from a relay.
        """
        if len(self._counts) >= REMEMBERED_MAX:
            self._counts.clear()
        self._sweeper.touch()
        key = request.uid, twin
        count = self._counts[key] = self._counts.get(key, 0) + 1
        if count == 1 or count <= (request.destinations.count(twin) if twin else len(request.destinations)):
            return 0
        return twin or RELAYS

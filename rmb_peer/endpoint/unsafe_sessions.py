"""The recent callers that only time out, because not even an error to their session can be signed."""

import time

from rmb_peer.endpoint.guests import REJECTED_MAX, REJECTED_S
from rmb_peer.runtime.lru import Lru


class UnsafeSessions:
    """The twins whose format 1 requests got no response, for the status."""

    def __init__(self) -> None:
        self._unanswered_at_s: Lru[int, float] = Lru(REJECTED_MAX)

    def note(self, twin: int) -> None:
        """Record that a twin's request gets no response."""
        self._unanswered_at_s.put(twin, time.monotonic())

    def problems(self) -> list[tuple[str, str]]:
        """Return a text and advice for each recent caller."""
        since_s = time.monotonic() - REJECTED_S
        return [
            (
                f"twin {twin} got no response: with its session id, the signature could be reused for a forged request",
                f"have it use a session id such as app-1; only if you trust it, set --legacy-twins {twin}",
            )
            for twin in list(self._unanswered_at_s)
            if (self._unanswered_at_s.get(twin) or since_s) > since_s
        ]

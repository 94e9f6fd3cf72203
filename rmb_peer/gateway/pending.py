"""Requests that wait for answers: a memory in front of the store.

An answer nearly always comes to the run that sent its request, which saves the round trip to the store. Memory decides
nothing: the script that delivers an answer checks whether it still counts.
"""

from collections.abc import Iterable, Sequence

from rmb_peer.queues.base import Damaged, LocalQueues, PendingRequest
from rmb_peer.runtime.former_names import keep_former_names
from rmb_peer.runtime.lru import Lru

keep_former_names(__name__)

REQUESTS_MAX = 10_000
"""Requests in memory, about 5 MB: twice what is under way at once. For others the store is asked."""

DESTINATIONS_MAX = 16
TEXT_CHARS_MAX = 256
"""A request to more twins, or with longer names, is left to the store: so the bytes are bounded, too. Estimates."""


class PendingRequests:
    """A memory in front of `LocalQueues.recall`."""

    def __init__(self, queues: LocalQueues, requests_max: int = REQUESTS_MAX) -> None:
        """Begin with nothing in memory."""
        self._queues = queues
        self._waiting: Lru[str, PendingRequest] = Lru(requests_max)

    def keep(self, requests: Iterable[PendingRequest]) -> None:
        """These have just been written to the store."""
        for waiting in requests:
            text_chars = len(waiting.reply_to) + len(waiting.reference or "")
            if len(waiting.destinations) <= DESTINATIONS_MAX and text_chars <= TEXT_CHARS_MAX:
                self._waiting.put(waiting.uid, waiting)

    async def recall(self, uids: Sequence[str]) -> list[PendingRequest | Damaged | None]:
        """Who waits for each uid; `None` when nobody does (any more)."""
        found: list[PendingRequest | Damaged | None] = [self._waiting.get(uid) for uid in uids]
        if not all(found):
            missing = [index for index, waiting in enumerate(found) if waiting is None]
            for index, waiting in zip(missing, await self._queues.recall([uids[i] for i in missing]), strict=True):
                found[index] = waiting
        return found

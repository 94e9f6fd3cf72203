"""An in-memory cache of the Redis records of sent requests that await responses.

A response nearly always reaches the process that sent the request, so the cache saves a round trip. It is not
authoritative: the Redis script that delivers a response checks whether the request is still waiting for it.
"""

import time
from collections import OrderedDict
from collections.abc import Iterable, Sequence

from redis.exceptions import RedisError

from rmb_peer.protocol.lifetime import LIFETIME_S_MAX
from rmb_peer.queues.base import DamagedRecord, LocalQueues, PendingRequest
from rmb_peer.queues.keys import DEADLINES
from rmb_peer.registry.persistent_cache import Call
from rmb_peer.runtime.concurrency.sweeper import Sweeper

REQUESTS_MAX = 10_000
"""Maximum number of sent requests that are cached in memory while they await responses; about 5 MB.

This is twice the gateway's limit on messages in flight. Requests that are not cached are read from Redis.
"""

DESTINATIONS_MAX = 16
TEXT_CHARS_MAX = 256
"""Maximum combined length of the reply list name (`ret`) and reference (`ref`) of a sent request cached in memory.

A request that exceeds this, or has more than `DESTINATIONS_MAX` destinations, is not cached. Both limits bound memory
use. The values are estimates.
"""


async def longest_wait_s(call: Call) -> float:
    """Return the seconds until the last request in Redis times out; 0 if there is none, and the maximum if unknown."""
    try:
        last = await call("ZRANGE", DEADLINES, -1, -1, "WITHSCORES")
    except (RedisError, OSError):
        return LIFETIME_S_MAX
    return min(float(last[-1]) - time.time(), LIFETIME_S_MAX) if last else 0.0


class PendingRequests:
    """A cache of the most recently sent requests, by uid. Misses are read from Redis."""

    def __init__(self, queues: LocalQueues, requests_max: int = REQUESTS_MAX) -> None:
        self._queues = queues
        self._waiting: OrderedDict[str, PendingRequest] = OrderedDict()
        self._requests_max = requests_max
        self._sweeper = Sweeper.when_idle(self._waiting.clear)
        self._newest: str | None = None

    @property
    def awaits_newest(self) -> bool:
        """Whether no response has arrived yet for the request that was sent last."""
        return self._newest is not None

    def keep(self, requests: Iterable[PendingRequest]) -> None:
        """Cache requests that have just been written to Redis, skipping oversized ones."""
        cached = self._waiting
        self._sweeper.touch()
        for waiting in requests:
            self._newest = waiting.uid
            text_chars = len(waiting.reply_to) + len(waiting.reference or "")
            if len(waiting.destinations) <= DESTINATIONS_MAX and text_chars <= TEXT_CHARS_MAX:
                cached[waiting.uid] = waiting
        for _ in range(len(cached) - self._requests_max):
            cached.popitem(False)  # the oldest

    async def recall(self, uids: Sequence[str]) -> list[PendingRequest | DamagedRecord | None]:
        """Return the pending request for each uid, from the cache or Redis; `None` if there is none."""
        if self._newest in uids:
            self._newest = None
        found: list[PendingRequest | DamagedRecord | None] = list(map(self._waiting.get, uids))
        if not all(found):
            missing = [index for index, waiting in enumerate(found) if waiting is None]
            stored = await self._queues.recall([uids[index] for index in missing])
            for index, waiting in zip(missing, stored, strict=True):
                found[index] = waiting
        return found

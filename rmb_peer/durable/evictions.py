"""Whether Redis may have evicted a service's list. Its entries then look like ones that a service has taken."""

import math
import time

from rmb_peer.durable import keys
from rmb_peer.durable.queue import lua_source
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.keys import PROBE
from rmb_peer.store.script import Script

REREAD_S = 1.0


class Evictions:
    """When Redis last evicted keys. Without the right to call INFO, it never has.

    Attributes:
        mark: a value that changes with each eviction that is noticed. It is empty before the first.
    """

    def __init__(self, store: RetryingStore) -> None:
        self.mark = b""
        self._store = store
        self._script = Script(lua_source("evictions.lua"), (PROBE, keys.EVICTIONS))
        self._read_s = self._of_any_s = self._of_expiring_s = -math.inf

    async def refresh(self, *, now: bool = False) -> None:
        """Read the state from Redis, unless that was just done and `now` is false."""
        if now or time.monotonic() - self._read_s >= REREAD_S:
            *times_s, count = await self._store.run(self._script, (math.ceil(time.time()),))
            self._read_s = time.monotonic()
            self._of_any_s, self._of_expiring_s = (int(one) if one else -math.inf for one in times_s)
            self.mark = b" ".join(filter(None, (*times_s, count))) if any(times_s) else b""

    def may_have_hit(self, since_s: float, former_mark: bytes, *, has_expiry: bool) -> bool:
        """Return whether a list can have been evicted since the Unix time `since_s`.

        `former_mark` is the `mark` at the push. It rules out an earlier eviction that was noticed only then.
        """
        if self.mark == former_mark:
            return False
        return self._of_any_s >= since_s or (has_expiry and self._of_expiring_s >= since_s)

"""Whether Redis may have evicted a service's list. Its entries then look like ones that a service has taken."""

import math
import time

from rmb_peer.durable import keys
from rmb_peer.durable.scripts import lua
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.keys import PROBE
from rmb_peer.store.facts import ServerFacts
from rmb_peer.store.info import info_of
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
        self._script = Script(lua("evictions.lua"), (PROBE, keys.EVICTIONS))
        self._read_s = self._of_any_s = self._of_expiring_s = -math.inf

    async def refresh(self, *, now: bool = False) -> None:
        """Read the state from Redis, unless that was just done and `now` is false."""
        if now or time.monotonic() - self._read_s >= REREAD_S:
            state = await self._server_state()
            *times_s, count = await self._store.run(self._script, (math.ceil(time.time()), *state))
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

    async def _server_state(self) -> tuple[int | str, str, int]:
        """Return the last arguments of `evictions.lua`. Some providers allow no INFO in a script."""
        facts = await self._facts("stats")
        if facts.number("evicted_keys"):
            facts = await self._facts("default")  # in one reply, so that a rejection does not look like a restart
        count = facts.number("evicted_keys")
        only_expiring = (facts.policy or "").startswith("volatile")
        return "" if count is None else count, facts.info.get("run_id", "0"), int(only_expiring)

    async def _facts(self, section: str) -> ServerFacts:
        return ServerFacts(info_of(await self._store.call_if_allowed(("INFO", section)) or b""))

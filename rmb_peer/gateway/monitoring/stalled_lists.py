"""Finds the services' lists whose oldest request has stayed the same for `--stuck-age`.

It reads the lists themselves, because the gateway does not see a scheduled message enter one, and a worker need not
respond to a one-way message.
"""

import asyncio
import time

from rmb_peer.gateway.monitoring.command_calls import COMMANDS_MAX
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.lists.service_lists import scan_lists

LOOK_EVERY_S = 10.0


class StalledLists:
    """Remembers since when each list has had its oldest request."""

    def __init__(self, store: RetryingStore, stuck_age_s: int) -> None:
        self._store = store
        self._stuck_age_s = stuck_age_s
        self._since_s: dict[tuple[bytes, int], float] = {}
        """By a list's name and the hash of its oldest request."""
        self._stalled: list[bytes] = []

    def status(self) -> dict[str, object]:
        """Return its fields of the gateway's published state."""
        names = [name.decode(errors="backslashreplace") for name in self._stalled[:COMMANDS_MAX]]
        return {"stuck_age_s": self._stuck_age_s, "stalled_lists": names}

    async def run(self) -> None:
        """Watch until cancelled; without the setting, do nothing."""
        while self._stuck_age_s:
            oldest = [(name, await self._hash_of_oldest(name)) for name in await self._names()]
            now_s = time.monotonic()
            self._since_s = {one: self._since_s.get(one, now_s) for one in oldest}
            self._stalled = [name for (name, _), at_s in self._since_s.items() if now_s - at_s >= self._stuck_age_s]
            await asyncio.sleep(LOOK_EVERY_S)

    async def _hash_of_oldest(self, name: bytes) -> int:
        return hash(await self._store.call_if_allowed(("LINDEX", name, -1)))

    async def _names(self) -> list[bytes]:
        return sorted({name async for page in scan_lists(self._store.call_if_allowed) for name in page})

"""Finds the services' lists and the workers' leases whose oldest request has stayed the same for `--stuck-age`.

It reads the lists themselves, because the gateway does not see a scheduled message enter one, and a worker need not
respond to a one-way message.
"""

import asyncio
import time
from collections.abc import AsyncIterator

from rmb_peer.gateway.monitoring.command_calls import COMMANDS_MAX
from rmb_peer.queues import keys
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.leasing.janitor import LEASES_MAX
from rmb_peer.queues.leasing.leases import parse_lease
from rmb_peer.queues.lists.service_lists import scan_lists

LOOK_EVERY_S = 10.0


class StalledLists:
    """Remembers since when each service's list and each lease list has had its oldest request."""

    def __init__(self, store: RetryingStore, stuck_age_s: int) -> None:
        self._store = store
        self._stuck_age_s = stuck_age_s
        self._since_s: dict[tuple[bytes, int], float] = {}
        """By a list's name and the hash of its oldest request."""
        self._stalled: list[bytes] = []

    def status(self) -> dict[str, object]:
        """Return its fields of the gateway's published state."""
        names = [name.decode(errors="backslashreplace") for name in self._stalled]
        lists = [name for name in names if name.startswith(keys.COMMAND_PREFIX)]
        handlers = sorted({lease.command for lease in map(parse_lease, names) if lease is not None})
        return {
            "stuck_age_s": self._stuck_age_s,
            "stalled_lists": lists[:COMMANDS_MAX],
            "stalled_handlers": handlers[:COMMANDS_MAX],
        }

    async def run(self) -> None:
        """Watch until cancelled; without the setting, do nothing."""
        while self._stuck_age_s:
            oldest = [one async for one in self._oldest_requests()]
            now_s = time.monotonic()
            self._since_s = {one: self._since_s.get(one, now_s) for one in oldest}
            self._stalled = [name for (name, _), at_s in self._since_s.items() if now_s - at_s >= self._stuck_age_s]
            await asyncio.sleep(LOOK_EVERY_S)

    async def _oldest_requests(self) -> AsyncIterator[tuple[bytes, int]]:
        call = self._store.call_if_allowed
        lists = {name async for page in scan_lists(call) for name in page}
        leases = await call(("SRANDMEMBER", keys.LEASES, LEASES_MAX)) or ()
        for name in (*sorted(lists), *leases):
            if (request := await call(("LINDEX", name, -1))) is not None:
                yield name, hash(request)

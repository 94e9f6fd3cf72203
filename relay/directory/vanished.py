"""Finds the sites whose gateway has lost its connection without closing it, and has not returned."""

from typing import Any

from relay.store.answers import answer_of
from relay.store.keys import VANISHED

AFTER_S = 900
"""Seconds after the loss from which a site counts as vanished."""


class GatewayLosses:
    """Records how the gateways' connections to one relay process end.

    Only an observed loss is recorded, so a relay that stops or crashes blames no site.
    """

    def __init__(self) -> None:
        self._connections: dict[int, object] = {}
        self._unwritten: dict[int, int | None] = {}

    def connected(self, twin: int, connection: object) -> None:
        """Note a new connection of a site's active gateway."""
        self._connections[twin] = connection
        self._unwritten[twin] = None

    def ended(self, twin: int, connection: object, lost_s: int | None) -> None:
        """Note the end of any connection of a site. `lost_s` is the Unix time, or `None` if either side closed it."""
        if self._connections.get(twin) is connection:
            del self._connections[twin]
            self._unwritten[twin] = lost_s

    def renew(self) -> None:
        """Have the connected gateways cleared again, because another process may have written an earlier loss late."""
        self._unwritten |= dict.fromkeys(self._connections)

    async def write(self, redis: Any) -> None:
        """Write what is new, or keep it and raise `RegistryUnavailable`."""
        changes = dict(self._unwritten)
        if lost := {twin: at_s for twin, at_s in changes.items() if at_s is not None}:
            await answer_of(redis.zadd(VANISHED, lost))
        if cleared := changes.keys() - lost.keys():
            await answer_of(redis.zrem(VANISHED, *cleared))
        for twin, at_s in changes.items():
            if self._unwritten[twin] == at_s:
                del self._unwritten[twin]


async def read_vanished(redis: Any, now_s: float, limit: int) -> list[int]:
    """Return the sites that have vanished, the latest first. Some may have been removed, or use other relays now."""
    found = await answer_of(redis.zrevrangebyscore(VANISHED, now_s - AFTER_S, "-inf", start=0, num=limit))
    return [int(twin) for twin in found]

"""The RPC commands served at this site: those that a service has registered in Redis or an access rule allows."""

import time
from collections.abc import Callable, Iterable

from rmb_peer.queues.base import LocalQueues

KEPT_S = 60.0
"""Seconds for which the fact that a local service offers a command is cached.

Unknown commands are not cached, so a new service is seen immediately.
"""


class KnownCommands:
    """Tells whether a command is served at this site.

    Commands that local services have announced are read from Redis in batches, and cached.
    """

    def __init__(
        self, queues: LocalQueues, named: Callable[[str], bool], clock: Callable[[], float] = time.monotonic
    ) -> None:
        """Create an empty cache of the commands that are served at this site.

        Args:
            queues: the Redis in which services register their commands.
            named: returns whether an allow rule matches a command by a pattern other than `*`.
            clock: monotonic seconds.
        """
        self._queues = queues
        self._named = named
        self._clock = clock
        self._until_s: dict[str, float] = {}

    async def learn(self, commands: Iterable[str]) -> set[str]:
        """Ask Redis which of these commands a local service offers, cache those, and return the unknown ones.

        Decide by the result, not by `command in self`: a concurrent call may remove expired commands from the cache.
        """
        now_s = self._clock()
        self._until_s = {command: until_s for command, until_s in self._until_s.items() if until_s > now_s}
        uncached = [command for command in dict.fromkeys(commands) if command not in self]
        for command, announced in zip(uncached, await self._queues.announced(uncached), strict=True):
            if announced:
                self._until_s[command] = now_s + KEPT_S
        return {command for command in uncached if command not in self}

    def __contains__(self, command: str) -> bool:
        return command in self._until_s or self._named(command)

"""The lookup of a sender's site name together with its record, so that the name is known from the first message on."""

import asyncio
import contextlib
import time
from collections.abc import Callable, Coroutine

from rmb_peer.protocol.errors import RmbError
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import NOT_CACHED, CachedRegistry, NotCached
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.lru import Lru

WAIT_S_MAX = 2.0
"""Seconds for which a sender's first message waits for the name. After that it is delivered without one."""

ASK_AGAIN_S = 60.0
"""Seconds after which a message from a sender without a known name starts another lookup, in the background."""

METERED_ASK_AGAIN_S = 3600.0
"""The value of `ASK_AGAIN_S` on a metered link, where every ping of an idle topic would otherwise cost a lookup."""

AFTER_FAILURE = 1 / 60
"""The fraction of those times that applies if the registry was unavailable."""

SENDERS_MAX = 100_000
"""Maximum number of senders for which the time of the last name lookup is kept; about 15 MB."""


class SenderLookup:
    """A `TwinLookup` that reports a twin as cached only after its name has been looked up once."""

    def __init__(
        self,
        cache: CachedRegistry,
        names: SiteNames,
        spawn: Callable[[Coroutine[None, None, None]], object],
        *,
        metered: bool = False,
    ) -> None:
        """Create the lookup. Records come from `cache`, `names` learns the names, and `spawn` runs a task."""
        self._cache = cache
        self._names = names
        self._spawn = spawn
        self._ask_again_s = METERED_ASK_AGAIN_S if metered else ASK_AGAIN_S
        self._asked_s: Lru[int, float] = Lru(SENDERS_MAX)
        if (view := cache.network()) is not None:
            view.void_listeners.append(lambda twins, names: self._asked_s.clear())  # the labels are gone

    def peek(self, twin_id: int) -> Twin | NotCached | None:
        """Return the cached record, or `NOT_CACHED` if the record or the name must be looked up first."""
        known = self._cache.peek(twin_id)
        if isinstance(known, Twin) and self._names.peek_name(twin_id) is None:
            asked_s = self._asked_s.get(twin_id)
            if asked_s is None:
                return NOT_CACHED
            pause_s = self._ask_again_s * (AFTER_FAILURE if self._names.was_unanswered(twin_id) else 1)
            if (now_s := time.monotonic()) - asked_s > pause_s:
                self._asked_s.put(twin_id, now_s)
                self._spawn(self._learn(twin_id))
        return known

    async def get(self, twin_id: int) -> Twin | None:
        """Return a twin's record, after looking up its name if that has not been tried yet."""
        twin = await self._cache.get(twin_id)
        if twin is not None and self._asked_s.get(twin_id) is None:
            await self._learn(twin_id)
        return twin

    async def _learn(self, twin_id: int) -> None:
        with contextlib.suppress(TimeoutError, RmbError):  # the name is optional, and rules fail closed without it
            async with asyncio.timeout(WAIT_S_MAX):
                await self._names.name_of(twin_id)
        self._asked_s.put(twin_id, time.monotonic())

"""Keeps the dead letters within their bytes and their age. Scripts that add some bound only their number."""

import asyncio
import time
from contextlib import suppress
from dataclasses import dataclass

from redis import exceptions

from rmb_peer.queues import keys
from rmb_peer.queues.scripts import script_source
from rmb_peer.store.client import StoreClient
from rmb_peer.store.script import Script

BYTES_DEFAULT = 256 * 1024 * 1024
"""Unless the operator sets a limit. Letters that were stored before this default applied do not count, and stay."""

TRIM_EVERY_S = 60.0
"""Pause between two looks at their age, and at what other programs added."""

CHECKS = 16
"""They are measured at once when they grew by this fraction of their limit."""


@dataclass(frozen=True, slots=True)
class DeadLetterLimits:
    """How many dead letters are kept, besides `keys.DEAD_ENTRIES_MAX`.

    Attributes:
        bytes_max: in the store; 0: no limit, `None`: see `BYTES_DEFAULT`.
        age_s_max: seconds; 0: no limit.
    """

    bytes_max: int | None = None
    age_s_max: int = 0

    @property
    def bytes_in_force(self) -> int:
        """`bytes_max`, or its default."""
        return BYTES_DEFAULT if self.bytes_max is None else self.bytes_max


class DeadLetterTrimmer:
    """Removes the oldest ones above the limits; a store that is away or refuses is asked again later."""

    def __init__(self, store: StoreClient, limits: DeadLetterLimits) -> None:
        """Trim in this store."""
        self._store = store
        self._limits = limits
        self._grown_bytes = 0
        self._grew = asyncio.Event()
        self._earlier = Script(script_source("earlier.lua"), (keys.EARLIER, keys.DEAD))
        self._trim_later = Script(script_source("trim_later.lua"), (keys.DEAD,))

    async def note_earlier(self) -> None:
        """Write `keys.EARLIER` if the store has none; if the store rejects that, `trim` does it later."""
        with suppress(exceptions.RedisError, TimeoutError):
            await self._store.run(self._earlier, ("",))

    def added(self, size_bytes: int) -> None:
        """Take note of new letters."""
        self._grown_bytes += size_bytes
        if 0 < self._limits.bytes_in_force <= self._grown_bytes * CHECKS:
            self._grew.set()

    async def run(self) -> None:
        """Trim until cancelled."""
        while True:
            self._grown_bytes = 0
            self._grew.clear()
            with suppress(exceptions.RedisError, TimeoutError):
                await self.trim()
            with suppress(TimeoutError):
                async with asyncio.timeout(TRIM_EVERY_S):
                    await self._grew.wait()

    async def trim(self) -> None:
        """Trim once.

        Raises:
            exceptions.RedisError: the store does not answer, or refuses.
        """
        age_s_max, bytes_max = self._limits.age_s_max, self._limits.bytes_in_force
        if age_s_max:
            oldest_ms = int((time.time() - age_s_max) * 1000)
            await self._store.call(("XTRIM", keys.DEAD, "MINID", max(0, oldest_ms)))
        until_ms = earlier_bytes = 0
        if self._limits.bytes_max is None:
            until_ms, earlier_bytes = await self._store.run(self._earlier, ("",))
        while bytes_max:
            entries, used_bytes = await self._store.call_many(
                [("XLEN", keys.DEAD), ("MEMORY", "USAGE", keys.DEAD, "SAMPLES", 0)]
            )
            if entries <= 1 or (excess_bytes := used_bytes - earlier_bytes - bytes_max) <= 0:
                return
            if earlier_bytes:
                if not await self._store.run(self._trim_later, (until_ms + 1, excess_bytes)):
                    return
                continue
            # They differ in size, so it may take several rounds; each removes one at least.
            kept = min(entries - 1, entries * bytes_max // used_bytes)
            await self._store.call(("XTRIM", keys.DEAD, "MAXLEN", max(1, kept)))

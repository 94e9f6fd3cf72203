"""Enforcement of the size and age limits on dead letters. The scripts that add them limit only their number."""

import asyncio
import time
from contextlib import suppress
from dataclasses import dataclass

from redis import exceptions

from rmb_peer.queues import keys
from rmb_peer.queues.scripts import script_source
from rmb_peer.runtime.tasks import is_set_within
from rmb_peer.store.client import StoreClient
from rmb_peer.store.script import Script

BYTES_DEFAULT = 256 * 1024 * 1024
"""Default limit on the Redis memory used by dead letters.

Dead letters that already existed when this default first applied are neither counted nor deleted. They may come from an
older release.
"""

TRIM_EVERY_S = 60.0
"""Seconds between periodic deletions of the oldest dead letters.

These enforce the age limit, and also the size limit when other programs have added dead letters.
"""

CHECKS = 16
"""Number of size checks while the dead letters grow by their size limit.

A check is due whenever the limit divided by this number has been added. It deletes the oldest dead letters if the limit
is exceeded.
"""


@dataclass(frozen=True, slots=True)
class DeadLetterLimits:
    """The retention limits of dead letters, in addition to `keys.DEAD_ENTRIES_MAX`.

    Attributes:
        bytes_max: memory used in Redis; 0: no limit, `None`: see `BYTES_DEFAULT`.
        age_s_max: maximum age in seconds; 0: no limit.
    """

    bytes_max: int | None = None
    age_s_max: int = 0

    @property
    def bytes_in_force(self) -> int:
        """The effective size limit: `bytes_max`, or `BYTES_DEFAULT` if that is `None`."""
        return BYTES_DEFAULT if self.bytes_max is None else self.bytes_max


class DeadLetterTrimmer:
    """A background task that deletes the oldest dead letters above the limits, retrying after Redis errors."""

    def __init__(self, store: StoreClient, limits: DeadLetterLimits) -> None:
        self._store = store
        self._limits = limits
        self._grown_bytes = 0
        self._grew = asyncio.Event()
        self._earlier = Script(script_source("earlier.lua"), (keys.EARLIER, keys.DEAD))
        self._trim_later = Script(script_source("trim_later.lua"), (keys.DEAD,))

    async def note_earlier(self) -> None:
        """Store the current time and the size of the existing dead letters in `keys.EARLIER`, unless already stored.

        This exempts existing data, such as that of an older release, from the default size limit. Redis errors are
        ignored, because `trim` retries this.
        """
        with suppress(exceptions.RedisError, TimeoutError):
            await self._store.run(self._earlier, ("",))

    def added(self, size_bytes: int) -> None:
        """Count a new dead letter of `size_bytes` bytes, and start a trim early if many bytes have been added.

        A trim deletes the oldest dead letters. It starts when the bytes added since the last trim reach the size limit
        divided by `CHECKS`.
        """
        self._grown_bytes += size_bytes
        if 0 < self._limits.bytes_in_force <= self._grown_bytes * CHECKS:
            self._grew.set()

    async def run(self) -> None:
        """Trim the dead letters periodically and after growth, until cancelled."""
        while True:
            self._grown_bytes = 0
            self._grew.clear()
            with suppress(exceptions.RedisError, TimeoutError):
                await self.trim()
            await is_set_within(self._grew, TRIM_EVERY_S)

    async def trim(self) -> None:
        """Delete the oldest dead letters until the age and size limits are met.

        Raises:
            exceptions.RedisError: Redis is unavailable or rejects a command.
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
            # Letters differ in size, so this may take several rounds; each deletes at least one.
            kept = min(entries - 1, entries * bytes_max // used_bytes)
            await self._store.call(("XTRIM", keys.DEAD, "MAXLEN", max(1, kept)))

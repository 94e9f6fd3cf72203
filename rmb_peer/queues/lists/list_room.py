"""Keeps lists that nobody reads from filling Redis. `list_room.lua` applies the limit.

It follows the free capacity: a fixed size would drop messages that fit, and several lists could still fill Redis.
"""

import math
import sys
import time
from contextlib import suppress

from rmb_peer.queues import keys
from rmb_peer.store import exceptions
from rmb_peer.store.capacity import Capacity, unknown_disk
from rmb_peer.store.full import RESERVE_BYTES, Call, read_memory

USABLE_FRACTION = 0.9
"""The use of Redis's memory at which all long lists have stopped growing. A single one stops at eight ninths of it."""

SHORT_FRACTION = 0.005
SHORT_BYTES_MIN = RESERVE_BYTES
"""What any list may hold, so that a program that keeps up gets a burst, even from a full Redis.

The fraction applies to the capacity: the lesser of the memory and the disk.
"""

REREAD_S = 1.0
REREAD_BYTES = 128 * 1024
"""The time, and the pushed bytes, after which the memory is measured again."""


class ListRoom:
    """Measures the room that Redis has left for lists."""

    def __init__(self, call: Call, capacity: Capacity | None = None) -> None:
        self._capacity = capacity or Capacity(call, unknown_disk)
        self._call = call
        self._memory = 0, 0
        self._read_at_s = -math.inf
        self._pushed_bytes = 0

    async def arguments(self, size_bytes: int) -> tuple[int, int, int]:
        """Return the arguments of `list_room.lua` for a script call that pushes up to `size_bytes`."""
        if self._pushed_bytes >= REREAD_BYTES or time.monotonic() - self._read_at_s >= REREAD_S:
            self._memory = await self._measure()
            self._read_at_s = time.monotonic()
            self._pushed_bytes = 0
        limit_bytes = self._memory[0] or sys.maxsize
        used_bytes = self._memory[1] + self._pushed_bytes
        self._pushed_bytes += size_bytes
        disk = self._capacity.disk()
        capacity_bytes = limit_bytes if disk is None else min(limit_bytes, disk.space_bytes)
        short_bytes = max(SHORT_BYTES_MIN, int(capacity_bytes * SHORT_FRACTION))
        left_bytes = self._capacity.left_bytes(int(limit_bytes * USABLE_FRACTION) - used_bytes)
        return left_bytes, used_bytes, short_bytes

    async def _measure(self) -> tuple[int, int]:
        """Return the limit and the bytes in use. Waiting publications do not count, since they move to the lists."""
        limit_bytes, used_bytes = await read_memory(self._call, or_machine=True, stated=self._capacity.stated) or (0, 0)
        if used_bytes > limit_bytes / 2:
            with suppress(exceptions.ResponseError):
                used_bytes -= await self._call("MEMORY", "USAGE", keys.PUBLICATIONS) or 0
        return limit_bytes, used_bytes

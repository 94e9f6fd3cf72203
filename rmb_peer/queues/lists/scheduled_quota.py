"""The part of the senders' quotas that scheduled messages may use. No I/O.

They may wait for days. So one that does not fit is rejected, instead of holding up its sender's queue, and together
they always leave room for other messages.
"""

import math
import sys
from collections import Counter
from collections.abc import Mapping

from rmb_peer.queues.keys import LATER_ENTRIES_MAX
from rmb_peer.queues.lists.quotas import Retries, SenderQuotas

FRACTION = 0.4
"""The part of a sender's quota, and of the total, for scheduled messages: half of that for durable messages."""

ENTRIES_MAX = LATER_ENTRIES_MAX // 2
"""Maximum scheduled messages of one sender."""

OVERHEAD_BYTES = 1024
"""Bytes counted for each in addition to its size. They cover its member of the set and the record of its report."""


class ScheduledQuota:
    """Charges each scheduled message at its arrival. `retry_census.py` corrects the charges.

    Attributes:
        count: the number of charged messages.
        entered: the lists that scheduled messages may have entered, until its reader clears it.
    """

    def __init__(self, quotas: SenderQuotas) -> None:
        self._quotas = quotas
        self._waiting: dict[tuple[int, str], Retries] = {}
        self._counts = Counter[int]()
        self._sizes = Counter[int]()
        self._of_list = Counter[str]()
        self._bytes = 0
        self.count = 0
        self.entered: set[str] = set()

    def admit(self, twin: int, name: str, size_bytes: int) -> bool:
        """Charge a message for the list `name` if it fits, and return whether it does."""
        own_bytes_max, all_bytes_max = self._quotas.byte_limits()
        fits = (
            self._counts[twin] < ENTRIES_MAX
            and self._sizes[twin] + size_bytes + OVERHEAD_BYTES <= own_bytes_max * FRACTION
            and self._bytes + size_bytes + OVERHEAD_BYTES <= all_bytes_max * FRACTION
            and self._quotas.bytes_refusal(twin, size_bytes, 1.0) is None  # due ones may pile up in their list
        )
        if fits:
            self.charge(twin, name, 1, size_bytes)
        return fits

    def charge(self, twin: int, name: str, count: int, size_bytes: int) -> None:
        """Add messages of this total size; both numbers are negative for a refund."""
        self._waiting.setdefault((twin, name), Retries()).add(count, size_bytes)
        size_bytes += count * OVERHEAD_BYTES
        self._counts[twin] += count
        self._of_list[name] += count
        self._sizes[twin] += size_bytes
        self._bytes += size_bytes
        self.count += count
        self._quotas.charge(twin, size_bytes)

    def replace(self, found: Mapping[tuple[int, str], Retries], now_s: float) -> None:
        """Set the charges, by sender and list. Messages that have left count in their list until it is shorter."""
        for twin, name in self._waiting.keys() | found.keys():
            before = self._waiting.get((twin, name), Retries())
            after = found.get((twin, name), Retries())
            gone = int(before.count - after.count)
            gone_bytes = int(before.size_bytes - after.size_bytes)
            self.charge(twin, name, -gone, -gone_bytes)
            if gone > 0:
                self.entered.add(name)
                self._quotas.add_all(name, twin, [max(0, gone_bytes) // gone] * gone, math.inf, now_s, False)
                self._quotas.pushed(name, sys.maxsize, gone - 1)  # the length is unknown
                self._quotas.note_released(name, self._quotas.released(name) + gone)
        self._waiting = dict(found)
        self._of_list = +self._of_list

    def exempt(self, name: str) -> int:
        """Return by how much the list `name` may exceed its length limit. Those that wait may be in it by now."""
        return max(0, self._of_list[name]) + self._quotas.released(name)

"""A per-sender quota on dead letters, so that one twin's rejected requests cannot evict all other dead letters."""

import time
from collections.abc import Callable

from rmb_peer.protocol.shares import ShareOf, share_of
from rmb_peer.queues.dead.dead_letters import DeadLetterLimits, DeadLetterTrimmer
from rmb_peer.queues.dead.dead_totals import REJECTED_CALLS
from rmb_peer.queues.keys import DEAD_ENTRIES_MAX

SHARE = 0.25
"""The fraction of the dead-letter capacity that one twin may use per day."""

DAY_S = 24 * 3600

UNVERIFIED = 0
"""The one twin id to which all senders are charged whose claimed id could not be verified."""


class DeadLetterQuota:
    """A daily quota on the number and size of dead letters caused by each twin."""

    def __init__(
        self,
        limits: DeadLetterLimits,
        clock: Callable[[], float] = time.monotonic,
        *,
        trimmer: DeadLetterTrimmer | None = None,
        share: ShareOf = share_of,
    ) -> None:
        """Set each twin's daily quota of dead letters to a fraction (`SHARE`) of `limits`, the capacity of the
        dead-letter queue.

        `clock` returns monotonic seconds. `trimmer` counts rejected letters, and has the size limit in force.
        """
        self._limits = limits
        self._trimmer = trimmer
        self._entries_max = DEAD_ENTRIES_MAX * SHARE
        self._clock = clock
        self._share = share
        self._day = 0
        self._usage: dict[int, tuple[int, int]] = {}
        """Today's usage by share, as (entries, bytes)."""

    def take(self, twin: int, size_bytes: int, *, is_rejected_call: bool = False) -> bool:
        """Charge one dead letter to a twin's quota; return false if the quota is exhausted."""
        day = int(self._clock() // DAY_S)
        if day != self._day:
            self._day = day
            self._usage = {}
        entries, used_bytes = self._usage.get(self._share(twin), (0, 0))
        bytes_max = (self._trimmer or self._limits).bytes_in_force * SHARE
        if entries >= self._entries_max or (entries and 0 < bytes_max < used_bytes + size_bytes):
            if self._trimmer is not None:
                self._trimmer.not_stored("twin-quota")
                if is_rejected_call:
                    self._trimmer.not_stored(REJECTED_CALLS)
            return False
        self._usage[self._share(twin)] = entries + 1, used_bytes + size_bytes
        return True

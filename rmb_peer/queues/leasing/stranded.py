"""Recognizes requests that lie in a live worker's lease list without its knowledge. No I/O.

A library that repeats BLMOVE after a lost reply strands the first request. That looks like a long job until a newer
request passes through the same list. Even then, two workers may share the slot, so only the operator retries it.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass

from rmb_peer.queues.leasing.leases import LeaseList

LONG_S = 600
"""Seconds after which a held request is logged with its id. That is no problem: it may be a long job."""

_ID_CHARS = 12


@dataclass(slots=True)
class _Held:
    """A lease list's entries, and what is known since its oldest was first seen."""

    digests: list[bytes]
    log_at_s: float
    is_overtaken: bool = False


class StrandedRequests:
    """Compares successive looks at the lease lists."""

    def __init__(self) -> None:
        self._held: dict[LeaseList, _Held] = {}

    @property
    def doubtful(self) -> dict[LeaseList, str]:
        """The lists whose oldest request a newer one has overtaken, with its `held_id`."""
        return {lease: held_id(held.digests[0]) for lease, held in self._held.items() if held.is_overtaken}

    def look(self, lists: Mapping[LeaseList, list[bytes]], now_s: float) -> list[LeaseList]:
        """Update `doubtful`, and return the lists whose oldest request has just reached `LONG_S`.

        Args:
            lists: the lease lists with digests of their entries, the oldest first.
            now_s: monotonic seconds.
        """
        before = self._held
        self._held = {}
        long_held = []
        for lease, digests in lists.items():
            if not digests:
                continue
            held = before.get(lease)
            if held is None or held.digests[0] != digests[0]:
                held = _Held(digests, now_s + LONG_S)
            held.is_overtaken |= not set(held.digests) <= set(digests)
            held.digests = digests
            if now_s >= held.log_at_s:
                held.log_at_s = math.inf
                long_held.append(lease)
            self._held[lease] = held
        return long_held


def held_id(digest: bytes) -> str:
    """Return the id of a leased request for `rmb-peer queues --requeue`."""
    return digest[:_ID_CHARS].decode()

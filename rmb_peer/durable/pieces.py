"""The pieces of large messages that a receiver has in memory (docs/protocol/durable.md, section 10). No I/O.

Dropping them loses nothing, because the sender keeps a message until it has its result.
"""

from collections import Counter
from dataclasses import dataclass, field
from typing import NamedTuple

from rmb_peer.durable.wire import WHOLE_BYTES_MAX

SENDER_BYTES_MAX = 32 * 2**20
BYTES_MAX = 128 * 2**20
"""The limits on the whole payloads of one sender, and of all."""

IDLE_S_MAX = 3600
IDLE_S_MIN = 300
"""Seconds without progress after which a payload is dropped, and after which it is dropped if another needs room."""

CONCLUDED_S = 60
"""Seconds for which a payload outlasts its result, because a broken link may have lost the acknowledgement."""

DROPPED = "durable pieces dropped"
DECLINED = "durable pieces declined"
"""Names of the counters of messages whose pieces were dropped before a result, or found no room."""


class PayloadId(NamedTuple):
    """What the pieces of one message have in common. With `signer`, a stolen key cannot add to the owner's message."""

    source: int
    series: int
    number: int
    size_bytes: int
    signer: bytes
    sealed: bool


@dataclass(slots=True)
class PartialPayload:
    """The beginning of a payload, or all of it. `active_s` is the time of its last progress."""

    active_s: float
    data: bytearray = field(default_factory=bytearray)
    has_result: bool = False

    def add(self, offset: int, data: bytes, now_s: float) -> None:
        """Append what is new in a piece, unless that would leave a gap."""
        if offset <= len(self.data) < offset + len(data):
            self.data += data[len(self.data) - offset :]
            self.active_s = now_s


class Pieces:
    """The partial payloads of all senders. Each has room for its whole size, so that each can be completed."""

    def __init__(self, counts: Counter[str]) -> None:
        self.payloads: dict[PayloadId, PartialPayload] = {}
        self._counts = counts

    def begin(self, new: PayloadId, now_s: float) -> PartialPayload | None:
        """Return an empty payload, or `None` if there is no room. The sender's payloads with a result are dropped."""
        self.payloads = {
            one: payload for one, payload in self.payloads.items() if one.source != new.source or not payload.has_result
        }
        for one in list(self.payloads):
            if one.number < new.number and one._replace(number=new.number, size_bytes=new.size_bytes) == new:
                del self.payloads[one]  # its queue has moved on, so it was cancelled or has expired
                self._counts[DROPPED] += 1
        if not self._fits(new):
            self.expire(now_s, IDLE_S_MIN, 0)
        if not self._fits(new):
            self._counts[DECLINED] += 1
            return None
        return self.payloads.setdefault(new, PartialPayload(now_s))

    def expire(self, now_s: float, idle_s: float = IDLE_S_MAX, concluded_s: float = CONCLUDED_S) -> None:
        """Drop the payloads that have made no progress for `idle_s`, or for `concluded_s` if they have a result."""
        for one, payload in list(self.payloads.items()):
            if now_s - payload.active_s >= (concluded_s if payload.has_result else idle_s):
                del self.payloads[one]
                if not payload.has_result:
                    self._counts[DROPPED] += 1

    def _fits(self, new: PayloadId) -> bool:
        sizes = Counter[int]()
        for one in (new, *self.payloads):
            sizes[one.source] += max(one.size_bytes, WHOLE_BYTES_MAX)  # which also limits their number
        return sizes[new.source] <= SENDER_BYTES_MAX and sizes.total() <= BYTES_MAX

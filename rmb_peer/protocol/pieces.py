"""The pieces of large payloads that a receiver has in memory, for durable messages and topics. No I/O.

They let a transfer resume (docs/protocol/durable.md, section 10). Dropping them loses nothing, because the sender keeps
the whole payload.
"""

from collections import Counter, OrderedDict
from dataclasses import dataclass, field
from typing import NamedTuple

from rmb_peer.protocol.shares import ShareOf, share_of

SENDER_BYTES_MAX = 32 * 2**20
BYTES_MAX = 128 * 2**20
"""The limits on the whole payloads of one sender or partner, and of all."""

_COST_BYTES_MIN = 64 * 1024
"""The least that a payload counts against those limits, which thus also limit the number of payloads."""

IDLE_S_MAX = 3600
IDLE_S_MIN = 300
"""Seconds without progress after which a payload is dropped, and after which it is dropped if another needs room."""

CONCLUDED_S = 60
"""Seconds for which a payload outlasts its result, because a broken link may have lost the acknowledgement."""

DROPPED = "durable pieces dropped"
DECLINED = "durable pieces declined"
"""Names of the counters of messages whose pieces were dropped before a result, or found no room."""


class PayloadId(NamedTuple):
    """What the pieces of one payload have in common. With `signer`, a stolen key cannot add to the owner's message.

    The `series` of a topic's payload is its hash.
    """

    source: int
    series: int | bytes
    number: int
    size_bytes: int
    signer: bytes
    sealed: bool


@dataclass(slots=True)
class PartialPayload:
    """The beginning of a payload, or all of it. `active_s` is the time of its last progress."""

    active_s: float
    share: int = 0
    data: bytearray = field(default_factory=bytearray)


class Pieces:
    """The partial payloads of all senders. Each has room for its whole size, so that each can be completed."""

    def __init__(self, counts: Counter[str], share: ShareOf = share_of) -> None:
        """`share` returns whose quota a twin uses."""
        self.payloads: dict[PayloadId, PartialPayload] = {}
        self._counts = counts
        self._share = share
        self._of_source: dict[int, set[PayloadId]] = {}
        self._share_bytes = Counter[int]()
        self._size_bytes = 0
        # Both are in the order of `active_s`, so expiry visits only what it drops.
        self._unfinished = OrderedDict[PayloadId, None]()
        self._concluded = OrderedDict[PayloadId, None]()

    def begin(self, new: PayloadId, now_s: float) -> PartialPayload | None:
        """Keep a new, empty payload, or return `None` if there is no room. The sender's concluded ones are dropped."""
        for one in list(self._of_source.get(new.source, ())):
            is_overtaken = one.number < new.number and one._replace(number=new.number, size_bytes=new.size_bytes) == new
            if is_overtaken or one in self._concluded:  # an overtaken message was cancelled, or has expired
                self.drop(one)
        share = self._share(new.source)
        if not self._fits(new, share):
            self.expire(now_s, IDLE_S_MIN, 0)
        if not self._fits(new, share):
            self._counts[DECLINED] += 1
            return None
        self._of_source.setdefault(new.source, set()).add(new)
        self._share_bytes[share] += _cost(new)
        self._size_bytes += _cost(new)
        self._unfinished[new] = None
        return self.payloads.setdefault(new, PartialPayload(now_s, share))

    def add(self, one: PayloadId, payload: PartialPayload, offset: int, data: bytes, now_s: float) -> None:
        """Append what is new in a piece, unless that would leave a gap. The payload need not be kept here."""
        if offset <= len(payload.data) < offset + len(data):
            payload.data += data[len(payload.data) - offset :]
            payload.active_s = now_s
            if one in self._unfinished:
                self._unfinished.move_to_end(one)

    def conclude(self, one: PayloadId, now_s: float) -> None:
        """Note that a payload has had its result, so that dropping it is no loss."""
        if one in self._unfinished:
            self._concluded[one] = self._unfinished.pop(one)
            self.payloads[one].active_s = now_s

    def drop(self, one: PayloadId) -> None:
        """Forget a payload, if it is kept."""
        if (payload := self.payloads.pop(one, None)) is None:
            return
        if one in self._unfinished:
            self._counts[DROPPED] += 1
        self._unfinished.pop(one, None)
        self._concluded.pop(one, None)
        self._size_bytes -= _cost(one)
        self._share_bytes[payload.share] -= _cost(one)
        if not self._share_bytes[payload.share]:
            del self._share_bytes[payload.share]
        self._of_source[one.source].remove(one)
        if not self._of_source[one.source]:
            del self._of_source[one.source]

    def expire(self, now_s: float, idle_s: float = IDLE_S_MAX, concluded_s: float = CONCLUDED_S) -> None:
        """Drop the payloads that have made no progress for `idle_s`, or for `concluded_s` if they have a result."""
        for oldest_first, limit_s in ((self._unfinished, idle_s), (self._concluded, concluded_s)):
            while oldest_first and now_s - self.payloads[one := next(iter(oldest_first))].active_s >= limit_s:
                self.drop(one)

    def _fits(self, new: PayloadId, share: int) -> bool:
        return _cost(new) <= min(SENDER_BYTES_MAX - self._share_bytes[share], BYTES_MAX - self._size_bytes)


def _cost(one: PayloadId) -> int:
    return max(one.size_bytes, _COST_BYTES_MIN)

"""The client session table, which deduplicates resubmitted messages so that each is delivered exactly once.

Every member builds this table from the same log, so it is identical on all members.
"""

from bisect import bisect_right
from collections import OrderedDict, deque
from collections.abc import Iterable
from operator import attrgetter
from typing import NamedTuple

CLIENTS_MAX = 100_000
"""Maximum number of px clients whose committed sequence numbers are remembered, to detect resubmitted messages.

The least recently active client is evicted first.
"""

RECEIPTS_MAX = 16_384
"""Maximum number of `Receipt` records kept for all clients together, not counting each client's latest record.

A receipt maps a client's sequence numbers to positions in the px log. After a receipt is evicted, a resubmitted message
is still detected as a duplicate, but its position is unknown.
"""


class Receipt(NamedTuple):
    """A record of where a client's messages are in the px log.

    The messages that the client numbered `seq` to `last` got consecutive log message numbers, starting at `number`.
    """

    client: bytes
    seq: int
    last: int
    number: int


class Clients:
    """Deduplication table: for each recently active client, its committed sequence numbers and their log positions."""

    def __init__(self) -> None:
        self._latest: OrderedDict[bytes, Receipt] = OrderedDict()
        self._earlier: deque[Receipt] = deque()
        self._earlier_of: dict[bytes, list[Receipt]] = {}

    def last(self, client: bytes) -> int:
        """Return the client's last committed sequence number, or 0 for an unknown client."""
        latest = self._latest.get(client)
        return latest.last if latest is not None else 0

    def numbers(self, client: bytes, seq: int, last: int) -> tuple[int, ...]:
        """Return the log positions of a client's sequence numbers `seq` to `last`; 0 where one is no longer stored."""
        latest = self._latest[client]
        earlier = self._earlier_of.get(client, [])
        numbers: list[int] = []
        while seq <= last:
            index = bisect_right(earlier, seq, key=attrgetter("seq")) if seq < latest.seq else 0
            receipt = earlier[index - 1] if index else latest
            if not receipt.seq <= seq <= receipt.last:
                numbers.append(0)
                seq += 1
            else:
                end = min(last, receipt.last) + 1
                offset = receipt.number - receipt.seq
                numbers += range(seq + offset, end + offset)
                seq = end
        return tuple(numbers)

    def add(self, receipt: Receipt) -> None:
        """Record the sequence numbers and log positions of a client's newly committed messages.

        Beyond `RECEIPTS_MAX` earlier receipts, the oldest is forgotten. Beyond `CLIENTS_MAX` clients, the least
        recently active client is forgotten.
        """
        before = self._latest.pop(receipt.client, None)
        self._latest[receipt.client] = receipt
        if before is not None:
            self._keep(before)
        elif len(self._latest) > CLIENTS_MAX:
            self._earlier_of.pop(self._latest.popitem(last=False)[0], None)

    def _keep(self, receipt: Receipt) -> None:
        self._earlier.append(receipt)
        self._earlier_of.setdefault(receipt.client, []).append(receipt)
        if len(self._earlier) > RECEIPTS_MAX:
            oldest = self._earlier.popleft()
            kept = self._earlier_of.get(oldest.client)
            if kept and kept[0] is oldest:  # otherwise its client was already evicted
                del kept[0]
                if not kept:
                    del self._earlier_of[oldest.client]

    def receipts(self) -> tuple[Receipt, ...]:
        """Return all stored mappings from client sequence numbers to log positions, for a snapshot."""
        return (*(receipt for kept in self._earlier_of.values() for receipt in kept), *self._latest.values())

    def load(self, receipts: Iterable[Receipt]) -> None:
        """Replace the deduplication table with the records that `receipts()` returned for a snapshot."""
        self._latest.clear()
        self._earlier.clear()
        self._earlier_of.clear()
        for receipt in sorted(receipts, key=attrgetter("number")):
            self.add(receipt)

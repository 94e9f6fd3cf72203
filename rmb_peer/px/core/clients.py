"""Which messages of which client are in the order: each comes out once, however often it was handed in.

Every member builds this table from the same log, so it is the same everywhere.
"""

from bisect import bisect_right
from collections import OrderedDict, deque
from collections.abc import Iterable
from operator import attrgetter
from typing import NamedTuple

CLIENTS_MAX = 100_000
"""The clients that wrote last are remembered, each with its last receipt."""

RECEIPTS_MAX = 16_384
"""Earlier receipts of all clients together. Without its receipt a message still counts once; its number is gone."""


class Receipt(NamedTuple):
    """The messages `seq` to `last` of a client have consecutive numbers from `number` on."""

    client: bytes
    seq: int
    last: int
    number: int


class Clients:
    """The last messages of the clients that wrote last."""

    def __init__(self) -> None:
        self._latest: OrderedDict[bytes, Receipt] = OrderedDict()
        self._earlier: deque[Receipt] = deque()
        self._earlier_of: dict[bytes, list[Receipt]] = {}

    def last(self, client: bytes) -> int:
        """The client's last message in the order; 0 for one that is not known."""
        latest = self._latest.get(client)
        return latest.last if latest is not None else 0

    def numbers(self, client: bytes, seq: int, last: int) -> tuple[int, ...]:
        """The numbers of messages that are in the order; 0 for each that is forgotten."""
        latest, earlier = self._latest[client], self._earlier_of.get(client, [])
        numbers: list[int] = []
        while seq <= last:
            index = bisect_right(earlier, seq, key=attrgetter("seq")) if seq < latest.seq else 0
            receipt = earlier[index - 1] if index else latest
            if not receipt.seq <= seq <= receipt.last:
                numbers.append(0)
                seq += 1
            else:
                end, offset = min(last, receipt.last) + 1, receipt.number - receipt.seq
                numbers += range(seq + offset, end + offset)
                seq = end
        return tuple(numbers)

    def add(self, receipt: Receipt) -> None:
        """The next messages of a client have got their numbers."""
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
            if kept and kept[0] is oldest:  # else its client was forgotten meanwhile
                del kept[0]
                if not kept:
                    del self._earlier_of[oldest.client]

    def receipts(self) -> tuple[Receipt, ...]:
        """Everything, for a snapshot."""
        return (*(receipt for kept in self._earlier_of.values() for receipt in kept), *self._latest.values())

    def load(self, receipts: Iterable[Receipt]) -> None:
        """Replace everything by what `receipts` returned."""
        self._latest.clear()
        self._earlier.clear()
        self._earlier_of.clear()
        for receipt in sorted(receipts, key=attrgetter("number")):
            self.add(receipt)

"""The responses that wait only in the outbox, because `transport/deferred.py` has no memory left for them. No I/O."""

from heapq import heappop, heappush

from rmb_peer.gateway.sending.outgoing import Outgoing
from rmb_peer.queues.lists.dequeue import entry_order
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent
from rmb_peer.transport.deferred import BATCH_ENTRY_BYTES


class ParkedResponses:
    """An index of outbox entries, without their content.

    Attributes:
        heaps: for each destination, the two parts of each entry's id, its expiry in Unix seconds, and its size.
        added: set when a response is parked.
    """

    def __init__(self) -> None:
        self.heaps: dict[str, list[tuple[int, int, int, int]]] = {}
        self.added = SingleWaiterEvent()

    def add(self, plan: Outgoing) -> None:
        """Park a response."""
        message = plan.envelope
        item = (*entry_order(plan.taken.entry.encode()), message.timestamp + message.expiration, len(plan.taken.raw))
        heappush(self.heaps.setdefault(str(message.destination), []), item)
        self.added.set()

    def pop(self, destination: str, count_max: int) -> dict[str, int]:
        """Remove a batch of the oldest responses for a destination, and return their expiry by outbox entry."""
        heap = self.heaps[destination]
        batch: dict[str, int] = {}
        left_bytes = count_max * BATCH_ENTRY_BYTES
        while heap and len(batch) < count_max and left_bytes > 0:
            milliseconds, sequence, expires_at_s, size_bytes = heappop(heap)
            batch[f"{milliseconds}-{sequence}"] = expires_at_s
            left_bytes -= size_bytes
        if not heap:
            del self.heaps[destination]
        return batch

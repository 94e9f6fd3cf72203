"""The two ways to take batches from an outbox: oldest first, or, for a partner, in turns."""

import math
import time
from collections.abc import Callable

from relay.directory.partner_rate import batch_cost_max, cost_of
from relay.federation.outbound.fair_queue import FairQueue, Flow, Waiting
from relay.federation.outbound.outbox import PAGE_BYTES_MAX, PAGE_ENTRIES_MAX, START, Outboxes
from relay.federation.outbound.outbox_records import OutboxPage
from relay.federation.outbound.transport import QueuedEnvelope
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.large_envelope import for_routing
from rmb_peer.protocol.link.outcomes import Allowance

KEPT_BYTES_MAX = 4 * PAGE_BYTES_MAX
"""The bytes of waiting envelopes that a `FairReader` keeps in memory. It reads the others again at their turn."""

PAGES_AHEAD_MAX = 32
"""Maximum number of pages that a `FairReader` reads between two batches."""


class OutboxReader:
    """Returns each entry of an outbox once, oldest first.

    Attributes:
        all_read: whether the outbox has no new entries. The caller resets it.
    """

    def __init__(self, outboxes: Outboxes, name: str) -> None:
        self._outboxes = outboxes
        self._name = name
        self.rewind()

    def rewind(self) -> None:
        """Start again with all entries that are still in the outbox."""
        self._cursor = START
        self.all_read = False

    def allow(self, allowance: Allowance | None) -> None:
        """Take note of what the remote relay has just said about its rate limit."""

    async def read(self) -> OutboxPage | None:
        """Return the next batch, if any. After `OutboxFailed`, call `rewind`."""
        if self.all_read:
            return None
        page = await self._outboxes.read(self._name, self._cursor)
        if page.last == self._cursor:
            return None
        self._cursor = page.last
        self.all_read = page.complete
        return page


class FairReader(OutboxReader):
    """Reads ahead to the end of the outbox, and returns its entries in the order of a `FairQueue`.

    Nothing overtakes a batch that has left. So a batch holds only what the partner will read without a long pause.
    """

    def __init__(self, outboxes: Outboxes, name: str, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__(outboxes, name)
        self._clock = clock
        self.allow(None)

    def rewind(self) -> None:
        super().rewind()
        self._queue = FairQueue()
        self._kept: dict[str, QueuedEnvelope] = {}
        self._kept_bytes = 0

    def allow(self, allowance: Allowance | None) -> None:
        self._allowance = allowance
        self._allowed_s = self._clock()

    async def read(self) -> OutboxPage | None:
        damaged = []
        for _ in range(PAGES_AHEAD_MAX):
            if (page := await super().read()) is None:
                break
            damaged += page.damaged
            for queued in page.entries:
                self._add(queued)
        if not (self._queue or damaged):
            return None
        ids = self._next_ids()
        found = {one: self._kept.pop(one) for one in ids if one in self._kept}
        self._kept_bytes -= sum(len(queued.data) for queued in found.values())
        if missing := [one for one in ids if one not in found]:
            found |= {queued.id: queued for queued in await self._outboxes.pick(self._name, missing)}
        entries = [found[one] for one in ids if one in found]
        return OutboxPage(entries, self._cursor, damaged, self.all_read and not self._queue)

    def _add(self, queued: QueuedEnvelope) -> None:
        try:
            flow = Flow.of(for_routing(queued.data))
        except InvalidPayloadData:  # the sender removes it
            flow = Flow(False, 0, 0)
        if not self._queue or self._kept_bytes + len(queued.data) <= KEPT_BYTES_MAX:
            self._kept[queued.id] = queued
            self._kept_bytes += len(queued.data)
        self._queue.add(Waiting(queued.id, flow, cost_of(1, len(queued.data))))

    def _next_ids(self) -> list[str]:
        cost_max = batch_cost_max(self._allowance, self._clock() - self._allowed_s) if self._allowance else math.inf
        ids = list[str]()
        cost = 0.0
        while self._queue and len(ids) < PAGE_ENTRIES_MAX and cost < min(cost_max, cost_of(len(ids), PAGE_BYTES_MAX)):
            entry = self._queue.pop()
            ids.append(entry.id)
            cost += entry.cost
        return ids

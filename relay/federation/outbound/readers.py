"""Takes batches from an outbox, in the order of a `Scheduler`.

The link's own scheduler shares out its bandwidth. This one shares out the link's window and a partner's rate.
"""

import math
import time
from collections.abc import Callable, Collection

from relay.directory.partner_rate import batch_cost_max, cost_of
from relay.federation.outbound.outbox import PAGE_BYTES_MAX, PAGE_ENTRIES_MAX, START, Outboxes
from relay.federation.outbound.outbox_records import OutboxPage
from relay.federation.outbound.transport import QueuedEnvelope
from rmb_peer.protocol.link.flows import flow_by_source
from rmb_peer.protocol.link.outcomes import Allowance
from rmb_peer.protocol.link.scheduler import Scheduler, Waiting

KEPT_BYTES_MAX = 4 * PAGE_BYTES_MAX
"""The bytes of waiting envelopes that a `FairReader` keeps in memory. It reads the others again at their turn."""

PAGES_AHEAD_MAX = 32
"""Maximum number of pages that a `FairReader` reads between two batches."""

_BYTES_PER_COST = 16
"""The scheduler counts bytes, so it gets a placeholder for each entry, whose length stands for the entry's cost."""


def _cost(entries: list[QueuedEnvelope]) -> float:
    return cost_of(len(entries), sum(len(queued.data) for queued in entries))


class FairReader:
    """Returns each entry of an outbox once. If entries must wait, it reads ahead, so that all senders get their share.

    A partner reads in order of arrival. So a batch holds only what the partner will read without a long pause.

    Attributes:
        all_read: whether the outbox has no new entries. The caller resets it.
    """

    def __init__(
        self, outboxes: Outboxes, name: str, clock: Callable[[], float] = time.monotonic, *, is_partner: bool = True
    ) -> None:
        self._outboxes = outboxes
        self._name = name
        self._clock = clock
        self._is_partner = is_partner
        self._allowance: Allowance | None = None
        self._allowed_s = 0.0
        self._flying = self._spent = 0.0  # the cost in flight, and the part of it that is ahead of the rate
        self.rewind()

    def rewind(self) -> None:
        """Start again with all entries that are still in the outbox."""
        self._cursor = START
        self.all_read = False
        self._scheduler = Scheduler[str]()
        self._waiting: dict[str, QueuedEnvelope | None] = {}
        self._kept_bytes = 0

    def allow(self, allowance: Allowance | None, ended: list[QueuedEnvelope]) -> None:
        """Take note of what the remote relay has said about its rate limit, after it had counted `ended`."""
        earned = 0.0 if allowance is None else allowance.per_s * (self._clock() - self._allowed_s)
        self._flying -= _cost(ended)
        self._spent = max(0.0, min(self._spent - earned, self._flying))
        self._allowance = allowance
        self._allowed_s = self._clock()

    async def read(self, in_flight: Collection[str] = ()) -> OutboxPage | None:
        """Return the next batch, if any, without the ids `in_flight`. After `OutboxFailed`, call `rewind`."""
        if not in_flight:
            self._flying = self._spent = 0.0
        cost_max = batch_cost_max(self._allowance, self._clock() - self._allowed_s) if self._allowance else math.inf
        if (page := await self._read(in_flight, cost_max - self._spent)) is not None:
            self._spent += (cost := _cost(page.entries))
            self._flying += cost
        return page

    async def _read(self, in_flight: Collection[str], cost_max: float) -> OutboxPage | None:
        damaged: list[str] = []
        shares = self._is_partner or bool(in_flight)
        for _ in range(PAGES_AHEAD_MAX):
            if self.all_read or (self._waiting and not shares):
                break
            page = await self._outboxes.read(self._name, self._cursor)
            self.all_read = page.complete or page.last == self._cursor
            self._cursor = page.last
            damaged += page.damaged
            entries = [queued for queued in page.entries if queued.id not in in_flight]
            if not self._waiting and (self.all_read or not shares) and _cost(entries) <= cost_max:
                return OutboxPage(entries, self._cursor, damaged, self.all_read)
            for queued in entries:
                self._add(queued)
        if not (self._waiting or damaged):
            return None
        return OutboxPage(await self._take(cost_max), self._cursor, damaged, self.all_read and not self._waiting)

    def _add(self, queued: QueuedEnvelope) -> None:
        is_kept = not self._waiting or self._kept_bytes + len(queued.data) <= KEPT_BYTES_MAX
        self._waiting[queued.id] = queued if is_kept else None
        self._kept_bytes += len(queued.data) * is_kept
        placeholder = bytes(int(cost_of(1, len(queued.data)) * _BYTES_PER_COST))
        self._scheduler.put(Waiting(queued.id, placeholder, (0, 0), flow_by_source(queued.data)))

    async def _take(self, cost_max: float) -> list[QueuedEnvelope]:
        if cost_max <= 0:
            return []
        room = math.ceil(min(cost_max, PAGE_ENTRIES_MAX)) * _BYTES_PER_COST
        while not isinstance(taken := self._scheduler.take(room, lambda _: False), list):
            pass  # a costly entry needs several turns
        found = {item.entry: self._waiting.pop(item.entry) for item in taken}
        self._kept_bytes -= sum(len(queued.data) for queued in found.values() if queued)
        if missing := [one for one, queued in found.items() if queued is None]:
            found |= {queued.id: queued for queued in await self._outboxes.pick(self._name, missing)}
        return [queued for queued in found.values() if queued]

"""Makes a burst wait at its sender before a mailbox or outbox overflows (rule 10 in protocol/link/DESIGN.md).

The decision precedes routing, so it is made in the order of arrival. A rejection by Redis would come too late: later
envelopes are on their way by then, and could overtake.
"""

import time
from collections.abc import Callable, Coroutine

from relay.delivery.handover import DirectSender, Handover
from relay.federation.outbound.outbox import ENTRY_BYTES
from relay.routing.exchange import Exchange
from relay.routing.queue_load import QueueLoad
from relay.routing.queue_loads import QUEUES_MAX, QueueLoads
from relay.routing_rules import Refusal, is_foreign
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.link.outcomes import IS_SAFE, LinkOutcome
from rmb_peer.protocol.twin import Twin

DEFERRED = Refusal("deferred", "the receiver is slower than its senders", retry_after_ms=200, deferred=True)

OUTBOX_PARTS = 4
"""A burst to one twin waits as if the outbox were this many times smaller, so that others at its relay find room.

What waits for other twins shrinks that share in proportion, so several slow receivers leave room too.
"""


class Deferrals:
    """Admits or defers the envelopes of one client that can wait. As its `DirectSender`, it sees their outcomes."""

    def __init__(
        self,
        exchange: Exchange,
        loads: QueueLoads,
        sender: DirectSender,
        spawn: Callable[[Coroutine[None, None, None]], object],
    ) -> None:
        self._exchange = exchange
        self._loads = loads
        self._sender = sender
        self._spawn = spawn
        self._paused: set[int] = set()
        self._admitted: dict[int, tuple[list[QueueLoad], int]] = {}

    def exempts(self, receiver: Handover, size_bytes: int) -> bool:
        """Return whether an envelope may go to a receiver from memory, without asking `defers`."""
        return not self._paused and receiver.keeps_up(self._loads.uncounted, size_bytes)

    def defers(self, destination: Address, size_bytes: int, number: int, source: int) -> bool:
        """Return whether envelope `number` must wait. If so, all later ones to its destination do, until `resume`.

        Towards a partner's site, each `source` has a share of its own, so that it does not wait for another's flood.
        """
        if self._paused:
            if hash(str(destination)) in self._paused:
                return True
            if len(self._paused) >= QUEUES_MAX:
                return False
        exchange = self._exchange
        now_s = time.monotonic()
        session = exchange.delivery.session(destination)
        if session is None and exchange.federation is not None:
            twin = exchange.lookup.peek(destination.twin)
            if isinstance(twin, Twin) and is_foreign(twin, exchange.domains):
                return self._defers_for_outbox(twin, destination, size_bytes + ENTRY_BYTES, number, source)
        processes = exchange.presence.others + 1
        if (load := self._loads.of_mailbox(destination, session is not None, processes, now_s)) is None:
            return False
        leftovers = (0, 0) if session is None or session.handover is None else self._uncounted(session.handover)
        if not load.admit((id(self), destination), size_bytes, processes, now_s, leftovers):
            self._pause(destination, destination, load)
            return True
        if load.is_notable:
            self._measure(destination, load)
        self._admitted[number] = [load], size_bytes
        return False

    def _uncounted(self, receiver: Handover) -> tuple[int, int]:
        """Return the most envelopes and bytes that can take space in a receiver's mailbox unknown to the estimate."""
        (count, size_bytes) = receiver.backlog
        (left, left_bytes) = receiver.leftovers
        limit = self._loads.uncounted
        return left + min(count, limit.messages), left_bytes + min(size_bytes, limit.size_bytes)

    def _defers_for_outbox(self, twin: Twin, destination: Address, size_bytes: int, number: int, source: int) -> bool:
        """Admit an envelope to the twin's share of an outbox and to the whole outbox, or return true."""
        exchange = self._exchange
        now_s = time.monotonic()
        assert exchange.federation is not None
        flow = (id(self), destination)
        processes = exchange.presence.others + 1
        is_guest = exchange.border is not None and twin.id in exchange.border.guests
        uses_reserve = False
        for parts in (OUTBOX_PARTS, 1):
            if (load := self._loads.of(exchange.federation, twin, parts, now_s, source if is_guest else 0)) is None:
                continue
            is_admitted = load.admit(flow, size_bytes, processes, now_s, uses_reserve=uses_reserve)
            uses_reserve = is_guest and load.is_nearly_empty
            if parts > 1 and load.is_stalled(now_s):
                exchange.federation.note_stalled(twin.id)
            if not is_admitted:
                self._end(number, is_stored=False)
                self._pause(destination, twin, load)
                return True
            if load.is_notable:
                self._measure(twin, load)
            self._admitted.setdefault(number, ([], size_bytes))[0].append(load)
        return False

    def _pause(self, destination: Address, target: Address | Twin, load: QueueLoad) -> None:
        self._paused.add(hash(str(destination)))
        self._measure(target, load)

    def _measure(self, target: Address | Twin, load: QueueLoad) -> None:
        if load not in self._loads.measuring:
            self._loads.measuring.add(load)
            self._spawn(self._loads.measure(self._exchange.federation, self._exchange.delivery, target, load))

    def _end(self, number: int, *, is_stored: bool) -> None:
        if (found := self._admitted.pop(number, None)) is not None:
            for load in found[0]:
                load.ended(found[1], is_stored=is_stored)

    def resume(self, destination: str) -> None:
        """Accept envelopes for a destination again: the client starts over with the oldest deferred one."""
        self._paused.discard(hash(destination))

    def covers(self, number: int) -> bool:
        """Return whether envelope `number` was admitted here, so that its connection need not be slowed for it."""
        return number in self._admitted

    def settle(self, number: int, outcome: LinkOutcome) -> None:
        """Pass on an acknowledgement."""
        if self._admitted:
            self._end(number, is_stored=outcome is IS_SAFE)
        self._sender.settle(number, outcome)

    def refuse(self, number: int, refusal: Refusal) -> None:
        """Pass on a rejection. One by a full queue raises the estimate, so that the queue is measured."""
        self._end(number, is_stored=refusal.reason in ("mailbox_full", "outbox_full"))
        self._sender.refuse(number, refusal)

    def leave(self) -> None:
        """Pass on that an envelope gets no outcome, because the relay is shutting down."""
        self._sender.leave()

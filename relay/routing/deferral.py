"""Makes a burst wait at its sender before a mailbox or outbox overflows (rule 10 in protocol/link/DESIGN.md).

The decision precedes routing, so it is made in the order of arrival. A rejection by Redis would come too late: later
envelopes are on their way by then, and could overtake.
"""

import time
from collections.abc import Callable, Coroutine

from relay.delivery.handover import DirectSender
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

    def defers(self, destination: Address, size_bytes: int, number: int, source: int) -> bool:
        """Return whether envelope `number` must wait. If so, all later ones to its destination do, until `resume`.

        Towards a partner's site, each `source` has a share of its own, so that it does not wait for another's flood.
        """
        if self._paused and hash(str(destination)) in self._paused:
            return True
        exchange, loads, now_s = self._exchange, self._loads, time.monotonic()
        target: Address | Twin = destination
        session = exchange.delivery.session(destination)
        leftovers = (0, 0) if session is None or session.handover is None else session.handover.leftovers
        if exchange.federation is not None and session is None:
            twin = exchange.lookup.peek(destination.twin)
            if isinstance(twin, Twin) and twin.relays and is_foreign(twin, exchange.domains):
                target, size_bytes = twin, size_bytes + ENTRY_BYTES
        if len(self._paused) >= QUEUES_MAX:
            return False
        is_guest, uses_reserve = exchange.border is not None and destination.twin in exchange.border.guests, False
        for parts in (OUTBOX_PARTS, 1) if isinstance(target, Twin) else (1,):
            if (load := loads.of(exchange.federation, target, parts, now_s, source if is_guest else 0)) is None:
                continue
            is_admitted = load.admit(
                (id(self), destination),
                size_bytes,
                exchange.presence.others + 1,
                now_s,
                leftovers,
                uses_reserve=uses_reserve,
            )
            uses_reserve = is_guest and load.is_nearly_empty
            if parts > 1 and exchange.federation is not None and load.is_stalled(now_s):
                exchange.federation.note_stalled(destination.twin)
            if load not in loads.measuring and (load.is_notable or not is_admitted):
                loads.measuring.add(load)
                self._spawn(loads.measure(exchange.federation, exchange.delivery, target, load))
            if not is_admitted:
                self._end(number, is_stored=False)
                self._paused.add(hash(str(destination)))
                return True
            self._admitted.setdefault(number, ([], size_bytes))[0].append(load)
        return False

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
        self._end(number, is_stored=outcome is IS_SAFE)
        self._sender.settle(number, outcome)

    def refuse(self, number: int, refusal: Refusal) -> None:
        """Pass on a rejection. One by a full queue raises the estimate, so that the queue is measured."""
        self._end(number, is_stored=refusal.reason in ("mailbox_full", "outbox_full"))
        self._sender.refuse(number, refusal)

    def leave(self) -> None:
        """Pass on that an envelope gets no outcome, because the relay is shutting down."""
        self._sender.leave()

"""Makes a burst wait at its sender before a mailbox or outbox overflows (rule 10 in protocol/link/DESIGN.md).

The decision precedes routing, so it is made in the order of arrival. A rejection by Redis would come too late: later
envelopes are on their way by then, and could overtake.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING

from relay.delivery.handover import DirectSender
from relay.federation.outbound.outbox import ENTRY_BYTES
from relay.mailboxes.retention import Retention
from relay.routing.queue_load import QueueLoad
from relay.routing_rules import Refusal, is_foreign
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.errors import RmbError
from rmb_peer.protocol.link.outcomes import IS_SAFE, LinkOutcome
from rmb_peer.protocol.twin import Twin

if TYPE_CHECKING:
    from relay.routing.exchange import Exchange

DEFERRED = Refusal("deferred", "the receiver is slower than its senders", retry_after_ms=200, deferred=True)

MEASURE_EVERY_S = 0.05
"""Minimum seconds between two measurements of one queue."""

MEASURE_S_MAX = 2.0
"""Timeout of a measurement. The estimate then stays as it is, so senders wait for `STALLED_S` at most."""

FORGET_S = 60.0
"""Seconds after which the estimate of an unused queue is dropped."""

OUTBOX_PARTS = 4
"""A burst to one twin waits as if the outbox were this many times smaller, so that others at its relay find room.

What waits for other twins shrinks that share in proportion, so several slow receivers leave room too.
"""

QUEUES_MAX = 16_384
"""Maximum number of estimated queues, and of one sender's paused destinations. Further ones get no deferrals."""


class QueueLoads:
    """The estimates of the queues that this process's senders use.

    Attributes:
        measuring: the queues that are being measured, or just were.
    """

    def __init__(self, retention: Retention, mailbox_size: Callable[[Address], Awaitable[tuple[int, int]]]) -> None:
        self.measuring: set[QueueLoad] = set()
        self._retention = retention
        self._mailbox_size = mailbox_size
        self._loads: dict[int, QueueLoad] = {}  # by hash, because senders choose the length of a session id
        self._forget_at_s = 0.0

    def of(self, exchange: "Exchange", target: Address | Twin, parts: int, now_s: float) -> QueueLoad | None:
        """Return the estimate for a mailbox, a remote twin's outbox, or its share of that; `None` if nothing waits."""
        if now_s >= self._forget_at_s:
            self._forget_at_s = now_s + FORGET_S
            self._loads = {key: load for key, load in self._loads.items() if now_s - load.used_s < FORGET_S}
        key = hash((target.relays, parts > 1 and target.id) if isinstance(target, Twin) else target)
        load = self._loads.get(key)
        if load is None and len(self._loads) < QUEUES_MAX:
            if isinstance(target, Twin):
                assert exchange.federation is not None
                load = self._loads[key] = QueueLoad(*exchange.federation.outbox_limits, parts)
            elif self._retention.when_full != "drop-oldest":
                load = self._loads[key] = QueueLoad(self._retention.count, self._retention.bytes)
        return load

    async def measure(self, exchange: "Exchange", target: Address | Twin, load: QueueLoad) -> None:
        """Correct an estimate from Redis."""
        stored = load.stored
        try:
            async with asyncio.timeout(MEASURE_S_MAX):
                if isinstance(target, Twin):
                    assert exchange.federation is not None
                    load.measured(*await exchange.federation.outbox_state(target, load.parts), stored)
                else:
                    is_connected = await exchange.delivery.connected_anywhere(target)
                    load.measured(*await self._mailbox_size(target), is_connected, stored)
        except TimeoutError:
            pass  # a slow Redis says nothing about the queue; the next envelope starts a new measurement
        except RmbError:  # the envelopes go on, and their senders learn of the fault
            load.measured(0, 0, False, stored)
        finally:
            asyncio.get_running_loop().call_later(MEASURE_EVERY_S, self.measuring.discard, load)


class Deferrals:
    """Admits or defers the envelopes of one client that can wait. As its `DirectSender`, it sees their outcomes."""

    def __init__(
        self,
        exchange: "Exchange",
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

    def defers(self, destination: Address, size_bytes: int, number: int) -> bool:
        """Return whether envelope `number` must wait. If so, all later ones to its destination do, until `resume`."""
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
        for parts in (OUTBOX_PARTS, 1) if isinstance(target, Twin) else (1,):
            if (load := loads.of(exchange, target, parts, now_s)) is None:
                continue
            is_admitted = load.admit(
                (id(self), destination), size_bytes, exchange.presence.others + 1, now_s, leftovers
            )
            if parts > 1 and exchange.federation is not None and load.is_stalled(now_s):
                exchange.federation.note_stalled(destination.twin)
            if load not in loads.measuring and (load.is_notable or not is_admitted):
                loads.measuring.add(load)
                self._spawn(loads.measure(exchange, target, load))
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

"""Connects the router of one rmb.2 sender to the links to other relay processes; see `delivery/passing_lanes`."""

import asyncio
from collections.abc import Callable

from relay.delivery.handover import DirectSender
from relay.delivery.passing import Passing
from relay.delivery.passing_frames import AT_PEER, Outcome, Passed
from relay.delivery.passing_lanes import Lanes
from relay.limits.senders import Via
from relay.log_lines import log_routed
from relay.mailboxes.base import Place
from relay.routing.backpressure import Backpressure
from relay.routing.exchange import Exchange
from relay.routing_rules import Refusal
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.link.outcomes import IS_AT_PEER, IS_SAFE
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.runtime.concurrency.tasks import is_set_within

HELD_MAX = 256
"""Number of envelopes that wait in a sender's lanes at which the relay stops reading from it."""

STALL_S = 0.5
"""Seconds after which reading resumes anyway, because one destination must not hold up the others.

The connection's receive window then limits what waits.
"""

Routed = tuple[Envelope, bytes, Address, int]
"""An envelope, its bytes, its destination, and its sequence number on the sender's connection."""


class SenderLanes:
    """Passes a sender's envelopes to the processes of their destinations, and gives the others to its router."""

    def __init__(
        self,
        exchange: Exchange,
        passing: Passing,
        sender: DirectSender,
        via: Via | None,
        backpressure: Backpressure,
        *,
        looks_up: Callable[[int], bool],
        route: Callable[[Envelope, bytes, Address, int], None],
        refuse: Callable[[Envelope, Refusal, int], None],
        is_paced: Callable[[int], bool] = lambda ticket: True,
    ) -> None:
        """Create the lanes of one connection.

        Args:
            exchange: the routing dependencies shared by all connections.
            passing: the links to other processes.
            sender: receives the outcome of each passed envelope.
            via: the sending relay; `None` for a client.
            backpressure: the sender's flow control.
            looks_up: returns whether envelopes for a twin wait in the router for a registry lookup.
            route: routes an envelope in this process.
            refuse: rejects an envelope.
            is_paced: returns whether a lagging receiver of the envelope with this number slows the sender.
        """
        self._delivery = exchange.delivery
        self._metrics = exchange.metrics
        self._passing = passing
        self._sender = sender
        self._via = via
        self._backpressure = backpressure
        self._looks_up = looks_up
        self._route = route
        self._refuse = refuse
        self._is_paced = is_paced
        self._lanes: Lanes[Routed] = Lanes(next(passing.senders), self, passing)
        self._stalled = False
        self._moved: asyncio.Event | None = None

    @property
    def has_room(self) -> bool:
        """Whether the relay may read more from this sender."""
        if self._lanes.held < HELD_MAX:
            self._stalled = False
            return True
        return self._stalled

    async def room(self) -> None:
        """Wait until the relay may read more from this sender."""
        while not self.has_room:
            self._moved = asyncio.Event()
            await is_set_within(self._moved, STALL_S)
            self._stalled = not self._moved.is_set()
            self._moved = None

    def take(self, envelope: Envelope, data: bytes, destination: Address, ticket: int) -> None:
        """Pass or route an envelope that the sender may send."""
        if self._passing.links or self._lanes.busy:
            self._lanes.take(envelope.source.twin, destination, len(data), (envelope, data, destination, ticket))
        else:
            self._route(envelope, data, destination, ticket)

    # --- `passing_lanes.Sender` ---------------------------------------------------------------------------------------

    def stays(self, destination: Address) -> bool:
        """Return whether an envelope must be routed here: by a local session, behind a lookup, or during shutdown."""
        delivery = self._delivery
        return delivery.session(destination) is not None or self._looks_up(destination.twin) or delivery.draining

    def route(self, item: Routed) -> None:
        """Route an envelope in this process."""
        self._route(*item)
        if self._moved is not None:
            self._moved.set()

    def pack(self, item: Routed, place: Place) -> Passed:
        """Return an envelope in the form in which it is passed to `place`."""
        envelope, data, destination, _ = item
        if self._moved is not None:
            self._moved.set()
        expires_at_s = envelope.timestamp + envelope.expiration
        payers = self._passing.payers(data, self._via)
        return Passed(destination, place.registration, place.foreign, expires_at_s, payers, data)

    def ended(self, item: Routed, outcome: Outcome) -> None:
        """Report the outcome of a passed envelope to the sender."""
        envelope, _, _, ticket = item
        self._metrics.passed += 1
        if outcome.pause_s and self._is_paced(ticket):
            self._backpressure.pause_s += outcome.pause_s
        if outcome.refusal is not None:
            self._refuse(envelope, outcome.refusal, ticket)
        else:
            log_routed(envelope, "passed")
            self._sender.settle(ticket, IS_AT_PEER if outcome.code == AT_PEER else IS_SAFE)

"""Relay selection, per-destination ordering and failover for outgoing envelopes.

A *conversation* is the set of unfinished envelopes for one destination. They all use one relay, to preserve their
order. The healthiest connected relay is chosen when the conversation starts (`_best`). If that relay fails, the
envelopes are resent through another in their original order, before newer ones.

A relay can fail in two ways. If its connection closes, its unacknowledged envelopes are requeued. It can also stay
connected but become unhealthy (`health`: ping timeout or full send window). Then copies of those envelopes are sent
through another relay, and rmb-peer gateways deduplicate them. The originals stay in flight, and the first outcome wins.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from heapq import merge
from itertools import count

from rmb_peer.protocol.link.flows import ends_with_connection
from rmb_peer.protocol.link.outcomes import SUBPROTOCOL, Block, LinkOutcome, OutcomeCode
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent
from rmb_peer.runtime.concurrency.tasks import TaskGroup, end_tasks
from rmb_peer.runtime.concurrency.ticks import next_tick
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.transport.auth import SignIn, TokenFor, is_exposed
from rmb_peer.transport.client_socket import ClientSocket
from rmb_peer.transport.deferred import Deferred
from rmb_peer.transport.health import STUCK_S, State
from rmb_peer.transport.inbox import Inbox
from rmb_peer.transport.outgoing_envelope import DeliveryState, LinkStatus, OutgoingEnvelope
from rmb_peer.transport.relay_link import RelayLink, no_ticket
from rmb_peer.transport.relay_queue import RelayQueue

SWEEP_S = 0.25
"""Seconds between the scans that drop expired envelopes from the relays' send queues."""

SWEEP_WATCHFUL_S = 0.1
"""Seconds between scans for expired envelopes and unhealthy relays while a failover may be needed.

It replaces the longer `SWEEP_S` if the pool has several relays, and a message or ping is pending. The value is a tenth
of the one-second failover target.
"""

PROBE_AFTER_S = 0.25
"""How long an envelope may stay unacknowledged before the relay is pinged to check that it is alive."""

LARGE_BYTES = 64 * 1024
"""Size in bytes above which an envelope is not resent through another relay just because its relay is congested.

Such an envelope stays with its relay as long as the relay responds to pings. A copy for another relay would compete for
the same local bandwidth.
"""

_CONNECTION_LOST = LinkOutcome(OutcomeCode.REFUSED, 503, "the connection to the relay has ended")

_LOG = get_logger("link")


class _Conversation:
    """The routing state for one destination: how many envelopes to it are queued or in flight, and on which relay.

    They all use the same relay, so that they stay in order.
    """

    __slots__ = ("lane", "open")

    def __init__(self) -> None:
        self.open = 0
        self.lane: RelayQueue | None = None


class RelayPool:
    """A pool of simultaneous connections to one to four relays, with failover (spec rmb 5.7).

    Attributes:
        inbox: frames received from all relays.
        anyone_connected: set while at least one link is up.
        link_connected: set when a link connects; a single consumer task clears it.
        links_changed: set when a link is added, connects or disconnects; a single consumer task clears it.
        link_listeners: called with each link that has connected or disconnected, before `anyone_connected` changes.
        copies: number of envelopes sent to a second relay while still in flight on the first.
        deferred: the envelopes that wait for slow receivers.
    """

    def __init__(
        self,
        urls: Sequence[str],
        inbox: Inbox,
        *,
        make_token: Callable[[], str] = str,
        clock: Callable[[], float],
        wall_clock: Callable[[], float],
        random: Callable[[], float],
        message_bytes_max: int,
        twin: int,
        offers: Sequence[str] = (SUBPROTOCOL,),
        ticket_of: Callable[[str], str | None] = no_ticket,
        token_for: TokenFor | None = None,
        metered: bool = False,
        holds_lease: bool = False,
        knows_partners: bool = False,
    ) -> None:
        """Configure the links. `run` opens the connections.

        Args:
            urls: relay URLs, the preferred one first.
            inbox: the queue for received frames.
            make_token: returns a new token, valid at any relay, for each attempt; used only without `token_for`.
            clock: returns monotonic seconds.
            wall_clock: returns Unix seconds.
            random: returns numbers in [0, 1), for jitter.
            message_bytes_max: largest frame to accept.
            twin: the local twin id, for logging.
            offers: subprotocols to offer in addition to rmb.1.
            ticket_of: returns the ticket for a relay URL.
            knows_partners: ask the relays for the envelopes of partners' sites too.
            token_for: returns a new token that is valid only at the named relay.
            metered: keep idle connections open with as little traffic as possible.
            holds_lease: reconnect soon after another connection with this identity has replaced this one.
        """
        self.inbox = inbox
        self.anyone_connected = asyncio.Event()
        self.link_connected = asyncio.Event()
        self.links_changed = SingleWaiterEvent()
        self.link_listeners: list[Callable[[RelayLink], None]] = []
        self.copies = 0
        self.deferred = Deferred(self._route, self._fail)
        self._numbers = count()
        self._clock = clock
        self._wall_clock = wall_clock
        self._open = 0
        self._conversations: dict[str, _Conversation] = {}
        self._token_for = token_for
        self._new_link = partial(
            RelayLink,
            pool=self,
            inbox=inbox,
            make_token=make_token,
            clock=clock,
            random=random,
            message_bytes_max=message_bytes_max,
            twin=twin,
            offers=offers,
            ticket_of=ticket_of,
            knows_partners=knows_partners,
            wall_clock=wall_clock,
            metered=metered,
            holds_lease=holds_lease,
        )
        self._lanes: list[RelayQueue] = []
        """One queue per relay, the currently preferred relay first."""
        self._lane_of: dict[RelayLink, RelayQueue] = {}
        self._other_names: dict[str, set[str]] = {}
        """For each URL, the relay names for which that relay gets no token."""
        self._tasks: TaskGroup | None = None
        self._link_tasks: dict[RelayQueue, asyncio.Task[None]] = {}
        for url in urls:
            self.add(url)

    @property
    def idle(self) -> bool:
        """Whether no envelope is queued or in flight."""
        return self._open == 0

    @property
    def only_responses_wait(self) -> bool:
        """Whether no envelope is queued or in flight, apart from the responses that a relay has made wait."""
        return self._open == self.deferred.responses

    def confirms_clock(self) -> bool:
        """Return whether this machine's clock agrees with that of any relay."""
        return any(lane.link.confirms_clock() for lane in self._lanes)

    def status(self) -> list[LinkStatus]:
        """Return a snapshot of the connection to each relay, starting with the one preferred for sending."""
        return [lane.link.status() for lane in self._lanes]

    @property
    def pending(self) -> int:
        """The number of queued envelopes that have not been passed to a connection."""
        return sum(len(lane.queue) for lane in self._lanes)

    def hurry(self) -> None:
        """Make the links that wait to reconnect try now."""
        for lane in self._lanes:
            lane.link.hurry()

    def sockets(self) -> list[ClientSocket]:
        """Return the open connections."""
        return [lane.link.socket for lane in self._lanes if lane.link.socket is not None]

    def reconnect(self) -> None:
        """End each connection, so that its relay has to prove its TLS key again."""
        for socket in self.sockets():
            socket.transport.abort()
        self.hurry()

    def block(self, block: Block) -> None:
        """Ask all connected relays to block a sender."""
        for lane in self._lanes:
            lane.link.block(block)

    def send(self, parcel: OutgoingEnvelope) -> None:
        """Queue an envelope for sending. The outcome is reported through the envelope's callbacks.

        The queue is unbounded: the caller must limit the number of envelopes in flight.
        """
        parcel.number = next(self._numbers)
        self._open += 1
        conversation = self._conversations.get(parcel.destination)
        if conversation is None:
            conversation = self._conversations[parcel.destination] = _Conversation()
        conversation.open += 1
        if conversation.lane is None:
            conversation.lane = self._best(parcel.relays, self._clock())
        conversation.lane.append(parcel)

    # --- changing the relays ------------------------------------------------------------------------------------------

    def add(self, url: str) -> None:
        """Add a relay as the least preferred one, and connect to it if the pool runs."""
        sign_in = None
        if self._token_for is not None:
            name = relay_of_url(url)
            for other, names in self._other_names.items():
                names |= {name} - {relay_of_url(other)}
            self._other_names[url] = set(map(relay_of_url, self._other_names)) - {name}
            sign_in = SignIn(url, self._token_for, self._other_names[url])
        taken = self._bits(self._lanes)
        lane = RelayQueue(self._new_link(url, sign_in=sign_in), (taken + 1) & ~taken)  # the lowest free bit
        self._lanes.append(lane)
        self._lane_of[lane.link] = lane
        self._connect(lane)

    def set_names(self, url: str, own: Collection[str], of_others: Collection[str]) -> None:
        """State by which names twin records may list a relay, and the names for which it must get no token."""
        self._lane_at(url).set_aliases(own)
        if (names := self._other_names.get(url)) is not None:
            names.difference_update(own)
            names.update(of_others)

    def set_leaving(self, url: str, is_leaving: bool) -> None:
        """Send through a relay only if no other can be used, or as usual again. It is still read."""
        self._lane_at(url).is_leaving = is_leaving

    async def remove(self, url: str) -> None:
        """Disconnect from a relay that is not the only one. Its unacknowledged envelopes go to the others, in order."""
        lane = self._lane_at(url)
        lane.is_leaving = True
        if (task := self._link_tasks.pop(lane, None)) is not None:
            await end_tasks([task])
        self._lanes.remove(lane)
        del self._lane_of[lane.link]
        self._other_names.pop(url, None)
        self._fail_over(lane)
        self.links_changed.set()

    def _lane_at(self, url: str) -> RelayQueue:
        return next(lane for lane in self._lanes if lane.link.url == url)

    def _connect(self, lane: RelayQueue) -> None:
        if self._tasks is None:
            return
        if is_exposed(lane.link.url):
            text = "unencrypted relay connection: eavesdroppers can see addresses and reuse tokens; use wss://"
            event(_LOG, logging.WARNING, text, relay=lane.link.url)
        self._link_tasks[lane] = self._tasks.create_task(lane.link.run())
        self.links_changed.set()

    # --- called by links ----------------------------------------------------------------------------------------------

    def next_parcel(self, link: RelayLink) -> OutgoingEnvelope | None:
        """Dequeue the next unexpired envelope to send over `link`.

        Return `None` if there is none, or if it would exceed the link's limit of unacknowledged data.
        """
        lane = self._lane_of[link]
        queue = lane.queue
        while queue:
            parcel = queue[0]
            if parcel.ended:
                queue.popleft()
            elif parcel.expires_at_s <= self._wall_clock():
                queue.popleft()
                self._expired(parcel, lane)
            elif self.deferred.backlogs and self.deferred.must_wait(parcel):
                queue.popleft()
                parcel.places &= ~lane.bit
                self.deferred.hold(parcel)
            elif link.fits(len(parcel.data)):
                queue.popleft()
                if lane.paused:
                    lane.resume_for(parcel)
                parcel.tried = True
                lane.offered[parcel.number] = parcel, self._clock()
                return parcel
            else:
                return None
        return None

    def arrived(self, link: RelayLink, parcel: OutgoingEnvelope, reached: DeliveryState) -> None:
        """Report that a relay has acknowledged the envelope `parcel`, by calling the envelope's `arrived` callback.

        The callback is skipped if the envelope's outcome was already reported. That can happen if a copy went through
        another relay.
        """
        self._ended_on(self._lane_of[link], parcel)
        if not parcel.ended:
            self._end(parcel)
            parcel.arrived(reached)
        if self.deferred.backlogs:
            self.deferred.advance(parcel.destination, self._clock())

    def refused(self, link: RelayLink, parcel: OutgoingEnvelope, outcome: LinkOutcome) -> None:
        """Report a relay's rejection of an envelope by calling the envelope's `refused` callback with `outcome`.

        Skip the callback if a copy of the envelope is still queued or in flight on another relay, or if the relay
        has only deferred it. A response that is rejected temporarily waits too.
        """
        lane = self._lane_of[link]
        destination = parcel.destination
        now_s = self._clock()
        self._ended_on(lane, parcel)
        if outcome.deferred:
            lane.paused.add(destination)
            if not parcel.ended and (not parcel.places or self._conversations[destination].lane is lane):
                self.deferred.defer(parcel, outcome, lane.in_flight_to(destination), now_s)
        elif not parcel.ended and not parcel.places:
            if parcel.is_request or not 0 < outcome.retry_after_ms / 1000 < parcel.expires_at_s - self._wall_clock():
                self._fail(parcel, outcome)
            else:
                if len(parcel.data) > LARGE_BYTES:  # it may never fit, so the others go first
                    parcel.number = next(self._numbers)
                self.deferred.defer(parcel, outcome, lane.in_flight_to(destination), now_s)
        self.deferred.advance(destination, now_s)

    def give_back(self, link: RelayLink, parcels: list[OutgoingEnvelope]) -> None:
        """Put unacknowledged envelopes back into the send queue of `link`'s relay, after that connection has closed.

        They keep their order. An envelope is skipped if it is also queued or in flight on another usable relay.
        Those that were cut for the connection's rate fail instead.
        """
        lane = self._lane_of[link]
        for parcel in (*parcels, *lane.queue):
            if not parcel.ended and parcel.places == lane.bit and ends_with_connection(parcel.uid, len(parcel.data)):
                self._fail(parcel, _CONNECTION_LOST)
        now_s = self._clock()
        reliable = self._bits(other for other in self._lanes if other is not lane and other.takes(now_s))
        lane.paused.clear()
        again = []
        for parcel in parcels:
            del lane.offered[parcel.number]
            parcel.places &= ~lane.bit
            if not parcel.ended and not parcel.places & reliable:
                again.append(parcel)
        lane.add(again)

    def link_changed(self, link: RelayLink) -> None:
        """After `link` has connected or disconnected, choose the preferred relay again.

        If any relay is connected, move the envelopes of the disconnected relays to other relays.
        """
        self.links_changed.set()
        for tell in self.link_listeners:
            tell(link)
        lane = self._lane_of[link]
        now_s = self._clock()
        if link.connected:
            lane.health.connected(now_s)
            self.anyone_connected.set()
            self.link_connected.set()
        elif not any(other.link.connected for other in self._lanes):
            self.anyone_connected.clear()
        self._put_best_first(now_s)
        if any(other.link.connected for other in self._lanes):
            for other in tuple(self._lanes):
                if not other.link.connected:
                    self._fail_over(other)
        link.wake()

    # --- periodic tasks -----------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Keep a connection open to each relay, reconnecting after failures, until cancelled."""
        async with TaskGroup() as tasks:
            self._tasks = tasks
            try:
                for lane in self._lanes:
                    self._connect(lane)
                await self._sweep_for_ever()
            finally:
                self._tasks = None

    def sweep(self) -> None:
        """Expire queued envelopes, check relay health and fail over from unhealthy relays.

        Call a few times a second.
        """
        self._expire()
        self.deferred.sweep(self._clock(), self._wall_clock())
        if len(self._lanes) == 1:
            return
        now_s = self._clock()
        for lane in self._lanes:
            self._check_health(lane, now_s)
        self._put_best_first(now_s)
        for lane in tuple(self._lanes):
            if not lane.link.connected:
                continue
            if lane.state(now_s) is State.SICK:
                self._fail_over(lane)

    async def _sweep_for_ever(self) -> None:
        while True:
            watchful = len(self._lanes) > 1 and (self._open or any(lane.link.unanswered_s for lane in self._lanes))
            await next_tick(SWEEP_WATCHFUL_S if watchful else SWEEP_S)
            self.sweep()

    def _expire(self) -> None:
        now_s = self._wall_clock()
        for lane in self._lanes:
            if any(parcel.expires_at_s <= now_s for parcel, _ in lane.offered.values()):
                for parcel in lane.link.take_expired(now_s):
                    del lane.offered[parcel.number]
                    self._expired(parcel, lane)
                lane.link.wake()
            if any(parcel.expires_at_s <= now_s for parcel in lane.queue):
                parcels, lane.queue = lane.queue, deque()
                for parcel in parcels:
                    if parcel.expires_at_s <= now_s:
                        self._expired(parcel, lane)
                    else:
                        lane.queue.append(parcel)
                lane.link.wake()  # the new head of the queue may fit

    def _expired(self, parcel: OutgoingEnvelope, lane: RelayQueue) -> None:
        """Drop an expired envelope from one relay's send queue (`lane`).

        Call the envelope's `expired` callback only if no copy is queued or in flight on another relay.
        """
        parcel.places &= ~lane.bit
        if not parcel.ended and not parcel.places:
            self._end(parcel)
            parcel.expired(parcel.tried)

    def _check_health(self, lane: RelayQueue, now_s: float) -> None:
        link = lane.link
        if not link.connected:
            return
        was_unhealthy = lane.health.state(now_s) is State.SICK
        stuck = lane.full_s(now_s) >= STUCK_S
        lane.health.look(now_s, link.unanswered_s, link.round_trip_s, stuck=stuck)
        is_unhealthy = lane.health.state(now_s) is State.SICK
        if is_unhealthy and not was_unhealthy:
            event(_LOG, logging.WARNING, "relay is not responding", relay=link.url, unended=len(lane.offered))
        elif was_unhealthy and not is_unhealthy:
            event(_LOG, logging.INFO, "relay is responding again", relay=link.url)
        oldest = next(iter(lane.offered.values()), None)
        if oldest is not None and now_s - oldest[1] >= PROBE_AFTER_S:
            link.probe()
        else:
            link.look()

    # --- relay selection ----------------------------------------------------------------------------------------------

    def _route(self, parcels: Iterable[OutgoingEnvelope]) -> None:
        """Choose a relay for each envelope, and queue the envelope there.

        To preserve order, use the relay that already carries envelopes to the same destination. If there is none,
        choose the healthiest. `parcels` must be sorted by sequence number.
        """
        groups: dict[RelayQueue, list[OutgoingEnvelope]] = {}
        now_s = self._clock()
        for parcel in parcels:
            conversation = self._conversations[parcel.destination]
            if conversation.lane is None:
                conversation.lane = self._best(parcel.relays, now_s)
            if not parcel.places & conversation.lane.bit:
                groups.setdefault(conversation.lane, []).append(parcel)
        for lane, group in groups.items():
            lane.add(group)

    def _best(self, relays: frozenset[str], now_s: float) -> RelayQueue:
        """Return the send queue of the best relay for a destination twin whose registry record lists `relays`.

        The healthiest connected relay wins. Ties go to a relay that the record lists, and then to the relay that this
        gateway currently prefers.
        """
        lanes = self._lanes
        if len(lanes) == 1:
            return lanes[0]
        return min(lanes, key=lambda lane: (not lane.link.connected, lane.state(now_s), not lane.serves(relays)))

    def _put_best_first(self, now_s: float) -> None:
        """Make the healthiest relay the preferred one. On a tie the current one stays preferred (spec rmb 5.5)."""
        best = self._best(frozenset(), now_s)
        if best is not self._lanes[0]:
            self._lanes.remove(best)
            self._lanes.insert(0, best)

    def _fail_over(self, lane: RelayQueue) -> None:
        """Move the queued envelopes of an unhealthy or disconnected relay (`lane`) to other relays.

        Its unacknowledged envelopes are also resent through the other relays.

        A congested relay that still responds to pings keeps some envelopes: all those for a destination to which a
        large envelope is in flight. A copy would compete for the same local bandwidth.
        """
        now_s = self._clock()
        reliable = self._bits(other for other in self._lanes if other is not lane and other.takes(now_s))
        if not reliable and lane.link.connected:
            return
        unended = [parcel for parcel, _ in lane.offered.values() if not parcel.ended]
        large = {parcel.destination for parcel in unended if len(parcel.data) > LARGE_BYTES}
        stay = set[str]() if lane.health.silent else large
        for destination, conversation in self._conversations.items():
            if conversation.lane is lane and destination not in stay:
                conversation.lane = None
        waiting = []
        kept = deque[OutgoingEnvelope]()
        for parcel in lane.queue:
            if parcel.destination in stay:
                kept.append(parcel)
            elif not parcel.ended:
                parcel.places &= ~lane.bit
                waiting.append(parcel)
        lane.queue = kept
        copies = [parcel for parcel in unended if parcel.destination not in stay and not parcel.places & reliable]
        self.copies += len(copies)
        self._route(merge(copies, waiting, key=lambda parcel: parcel.number))

    # --- completion ---------------------------------------------------------------------------------------------------

    def _ended_on(self, lane: RelayQueue, parcel: OutgoingEnvelope) -> None:
        del lane.offered[parcel.number]
        parcel.places &= ~lane.bit

    def _fail(self, parcel: OutgoingEnvelope, outcome: LinkOutcome) -> None:
        self._end(parcel)
        parcel.refused(outcome)

    def _end(self, parcel: OutgoingEnvelope) -> None:
        parcel.ended = True
        self._open -= 1
        if self.deferred.backlogs:
            self.deferred.ended(parcel)
        conversation = self._conversations[parcel.destination]
        conversation.open -= 1
        if not conversation.open:
            del self._conversations[parcel.destination]

    def _bits(self, lanes: Iterable[RelayQueue]) -> int:
        return sum(lane.bit for lane in lanes)

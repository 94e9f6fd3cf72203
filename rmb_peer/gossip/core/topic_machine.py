"""Coordinator of one topic's components: membership, broadcast, liveness, contacts and repair (spec gossip 5.4).

The components are independent. `TopicMachine` passes events between them: it propagates neighbor changes, sends a
Join when a retry is due, and removes neighbors that no longer respond to pings. It also validates, numbers and orders
messages.
"""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from rmb_peer.gossip.core import codec, postcard
from rmb_peer.gossip.core.authors import AuthorLog, AuthorMemory, Life
from rmb_peer.gossip.core.backlog_client import BacklogClient
from rmb_peer.gossip.core.backlog_retention import BacklogRetention
from rmb_peer.gossip.core.backlog_server import BacklogServer
from rmb_peer.gossip.core.config import Profile
from rmb_peer.gossip.core.contacts import Contacts
from rmb_peer.gossip.core.events import (
    AnnounceDue,
    Broadcast,
    Delivered,
    Emit,
    EvictDue,
    GraftDue,
    JoinTopic,
    MaintainDue,
    Missed,
    NeighborTimeout,
    Output,
    PruneDue,
    RepairDue,
    Send,
    SetTimer,
    ShuffleDue,
    Timer,
)
from rmb_peer.gossip.core.failure_detector import FailureDetector
from rmb_peer.gossip.core.identity import content_id, signed_bytes
from rmb_peer.gossip.core.membership import HIGH, LOW, HyParView
from rmb_peer.gossip.core.memory import ContentMemory, Memory
from rmb_peer.gossip.core.messages import (
    Body,
    Digest,
    Disconnect,
    Fetch,
    Gossip,
    Join,
    Message,
    MessageId,
    PeerId,
    PeerInfo,
    Ping,
    Pong,
    Reason,
    Scope,
    Shuffle,
    ShuffleReply,
    Stamp,
    TopicId,
)
from rmb_peer.gossip.core.ordering import Ordering
from rmb_peer.gossip.core.plumtree import Broadcaster
from rmb_peer.gossip.core.repair import Repair
from rmb_peer.gossip.core.rng import Rng, up_to
from rmb_peer.gossip.core.survey import Survey
from rmb_peer.protocol.errors import MessageTooLarge

BUSY_FOR_S = 10.0
"""Seconds after a neighbor change during which the timer for pings and join retries fires more often.

The value is an estimate.
"""
DIRECT_AUTHORS_MAX = 64
"""Maximum number of publishers for which duplicates of single-hop messages are detected.

Such messages go only to their publisher's direct neighbors, and are not forwarded.
"""
FRAMING_BYTES_MAX = 256
"""Maximum number of bytes that encoding a gossip message adds to the size of the published payload in it."""

_SURVEY_NONCE = 0
_NOT_NEIGHBORS = Disconnect(True, Reason.NOT_NEIGHBORS)

Sign = Callable[[bytes], bytes]
Verify = Callable[[PeerId, bytes, bytes], bool]
SubscribesTo = Callable[[TopicId, PeerId], bool]


def no_subscriptions(topic: TopicId, author: PeerId) -> bool:
    """Return False for every publisher: the `SubscribesTo` of a node that fetches only from its neighbors."""
    return False


class _Backlog(NamedTuple):
    """The components for fetching from the author, which the iroh-gossip protocol does not have."""

    client: BacklogClient
    server: BacklogServer
    retention: BacklogRetention


class TopicMachine:
    """The gossip state machine of one topic on one node."""

    def __init__(
        self,
        me: PeerId,
        topic: TopicId,
        profile: Profile,
        rng: Rng,
        incarnation: int,
        sign: Sign | None,
        verify: Verify | None,
        subscribes_to: SubscribesTo,
        is_metered: Callable[[PeerId], bool],
    ) -> None:
        self._me = me
        self._topic = topic
        self._profile = profile
        self._rng = rng
        self._incarnation = incarnation
        self._sign = sign
        self._verify = verify
        self._numbers = {Scope.SWARM: 0, Scope.NEIGHBORS: 0}
        self._direct: dict[Life, AuthorLog] = {}
        self.links = FailureDetector(profile.links, is_metered)
        self.contacts = Contacts(me, profile.contacts, rng)
        self.membership = HyParView(me, topic, profile, rng, is_metered)
        self._survey: Survey | None = None
        config = profile.broadcast
        self._authors: AuthorMemory | None = None
        memory: Memory
        if profile.iroh_wire:
            memory = ContentMemory(profile.limits, config)
        else:
            memory = self._authors = AuthorMemory(
                me, profile.limits, config.payload_retention_s, profile.repair.look_back
            )
        self.memory = memory
        limits = codec.entry_limits(profile.limits.message_bytes_max, stamps=not profile.iroh_wire)
        self.broadcaster = Broadcaster(me, topic, profile, memory, self.links, self._is_authentic)
        self.broadcaster.entries_max = limits.announcements
        self.repair: Repair | None = None
        self._ordering: Ordering | None = None
        self._backlog: _Backlog | None = None
        if self._authors is not None:
            self._backlog = _Backlog(
                BacklogClient(self._authors, partial(subscribes_to, topic)),
                BacklogServer(me, profile.repair, self._authors),
                BacklogRetention(me, self._authors, config.payload_retention_s),
            )
            self.repair = Repair(
                topic,
                profile,
                self._authors,
                self.links,
                rng,
                limits.ranges,
                is_queued=self.broadcaster.is_queued,
                backlog=self._backlog.client,
            )
        self._maintained = False
        self._maintain_at_s = 0.0
        self._busy_until_s = 0.0
        self._membership_types = frozenset(self.membership.handlers)
        self._broadcast_types = frozenset(self.broadcaster.handlers)

    # --- commands -----------------------------------------------------------------------------------------------------

    def join(self, command: JoinTopic, now_s: float, out: list[Output]) -> None:
        """Join the topic by sending a Join request to each known member that `command` lists (spec gossip 5.4, 6.4).

        The command also says how many past messages to fetch, where to resume, and whether to deliver in order.
        """
        self._begin(now_s, out)
        if self.repair is not None and self._authors is not None:
            self.repair.history = max(self.repair.history, command.history)
            if not command.bootstrap and not self.contacts.bootstrap:
                self.repair.alone()
            if command.resume is not None:
                self._authors.resume(command.resume)
            if command.ordered and self._ordering is None:
                self._ordering = Ordering(self._authors)
            if self._ordering is not None and not self.membership.active:
                self._ordering.held = self.repair.history > 0
        self.contacts.add_bootstrap(command.bootstrap, now_s)
        for peer in command.bootstrap:
            self.membership.request_join(peer, now_s, out)

    def survey(self, peers: tuple[PeerId, ...], now_s: float) -> None:
        """Keep checking whether `peers` or the bootstrap peers are members outside our overlay (spec gossip 6.15)."""
        self._survey = self._survey or Survey(self._me, self._rng, self.links.is_metered)
        self._survey.add((*peers, *self.contacts.bootstrap), now_s)

    def broadcast(self, command: Broadcast, now_s: float, out: list[Output]) -> None:
        """Number, sign and broadcast a payload from this node (spec gossip 7.4).

        Raises:
            MessageTooLarge: the payload does not fit into a message; the state is unchanged (spec gossip 18: W15).
        """
        hops = 0 if command.scope is Scope.SWARM else None
        number = self._numbers[command.scope] + 1
        if self._profile.iroh_wire:
            message = Gossip(content_id(command.payload), command.payload, hops)
        else:
            message = Gossip(Stamp(self._me, self._incarnation, number), command.payload, hops)
            if self._sign is not None:
                message = message._replace(signature=self._sign(signed_bytes(self._topic, message)))
        limit = self._profile.limits.message_bytes_max
        size = self._largest_size(message)
        if size > limit:
            raise MessageTooLarge(
                f"a payload of {len(command.payload)} bytes makes a message of up to {size} bytes, and the limit"
                f" is {limit}: send less, or a reference to it"
            )
        self._numbers[command.scope] = number
        self._begin(now_s, out)
        self.broadcaster.broadcast(message, now_s, out)
        if self.repair is not None:
            self.repair.noticed(now_s, out)

    def quit(self, out: list[Output]) -> None:
        """Leave the topic by disconnecting from all neighbors."""
        self.membership.quit(out)

    def update_my_data(self, data: bytes) -> None:
        """Set this node's network address data (opaque bytes), which it passes to other members of the topic."""
        self.membership.update_my_data(data)

    def lacks(self, author: PeerId) -> bool:
        """Return whether any message of a publisher is missing and still being fetched."""
        return self._authors is not None and any(life[0] == author for life in self._authors.holes)

    def awaits_history(self) -> bool:
        """Return whether the request for earlier messages is unanswered, or any message is still being fetched."""
        return (
            self.repair is not None and self._authors is not None and bool(self.repair.history or self._authors.holes)
        )

    def is_too_old(self, key: MessageId) -> bool:
        """Return whether a message is too old to check for duplicates.

        That is so if its publisher has since restarted its message numbering, and we no longer track the old numbering
        (incarnation).
        """
        return self._authors is not None and self._authors.is_too_old(key)

    def reincarnate(self, incarnation: int) -> None:
        """Restart our sequence numbers at 1, under a higher `incarnation`.

        The incarnation is part of each message id, so new ids differ from earlier ones.
        """
        self._incarnation = incarnation
        self._numbers = dict.fromkeys(Scope, 0)

    def renew(self, stamp: Stamp, now_s: float) -> None:
        """Restart the retention time of a cached message."""
        if self._authors is not None:
            self._authors.renew(stamp, now_s)

    def recall(self, stamp: Stamp) -> None:
        """Name a message from before our restart in our digests."""
        if self._authors is not None:
            self._authors.recall(stamp)

    def is_backlog_needed(self, now_s: float) -> bool:
        """Return whether a slow member may still need messages that this node has published."""
        return self._backlog is not None and self._backlog.retention.is_needed(now_s)

    def last_stamp(self) -> Stamp:
        """Return the id of our latest broadcast to all members of the topic."""
        return Stamp(self._me, self._incarnation, self._numbers[Scope.SWARM])

    def latest(self, count: int) -> list[Gossip]:
        """Return up to `count` recent cached messages, in order per publisher.

        Those that follow a missing message are omitted. With the iroh-gossip protocol the result is always empty.
        """
        if self._authors is None:
            return []
        messages = [each for each in self._authors.latest(count) if not self._authors.follows_a_gap(each.id)]
        in_order: dict[PeerId, list[Gossip]] = {}
        for message in sorted(messages, key=lambda message: message.id, reverse=True):
            in_order.setdefault(message.id[0], []).append(message)
        return [in_order[message.id[0]].pop() for message in messages]

    # --- messages -----------------------------------------------------------------------------------------------------

    def received(self, sender: PeerId, body: Body, now_s: float, out: list[Output]) -> None:
        """Process a protocol message from a peer, and append the resulting actions to `out`.

        Its type decides which part processes it, such as neighbor management, broadcast or recovery of missed messages.
        """
        kind = type(body)
        self.links.heard(sender, now_s)
        if self._survey is None or not (
            kind in (Ping, ShuffleReply) or (kind is Disconnect and body == _NOT_NEIGHBORS)
        ):
            self.contacts.found(sender)  # a survey's ping and its response restore no link
        if kind in self._broadcast_types:
            if not self._may_broadcast(sender, body):
                self._not_neighbors(sender, out)
                return
            if type(body) is Gossip and not self._is_well_formed(body):
                return
            self.broadcaster.begin(now_s, out)
            before = len(out)
            self.broadcaster.received(sender, body, now_s, out)  # type: ignore[arg-type]
            if kind is Gossip and self.repair is not None and len(out) > before:
                self.repair.noticed(now_s, out)
                if type(out[-1]) is Emit or self._ordering is not None:
                    self._in_order(before, now_s, out)
        elif (
            type(body) is ShuffleReply and self._survey and self._survey.awaits(sender) and not self._is_linked(sender)
        ):
            if any(neighbor.id in self.membership.active for neighbor in body.nodes):
                self._survey.reached(sender, now_s)
                self.contacts.found(sender)
        elif kind in self._membership_types:
            self._begin(now_s, out)
            is_back = kind is Join and sender in self.membership.active  # it restarted before we noticed
            self.membership.received(sender, body, now_s, out)  # type: ignore[arg-type]
            if self._survey is not None:
                self._inform_survey(self._survey, sender, body, now_s, out)
            if is_back and self.repair is not None:
                self.repair.neighbor_up(sender, now_s, out)
            self._propagate_changes(now_s, out)
        elif type(body) is Ping:
            self._on_ping(sender, body, now_s, out)
        elif kind is Pong:
            self.links.answered(sender, body.nonce, now_s)  # type: ignore[union-attr]
        else:
            self._on_repair_message(sender, body, now_s, out)

    def peer_disconnected(self, peer: PeerId, now_s: float, out: list[Output]) -> None:
        """Stop using a peer as a neighbor in this topic, because the transport reports that it is disconnected or
        unreachable.
        """
        self._begin(now_s, out)
        self.membership.peer_disconnected(peer, now_s, out)
        self._propagate_changes(now_s, out)

    def timer(self, timer: Timer, now_s: float, out: list[Output]) -> None:
        """Do the work for which an expired timer was set, and append the resulting actions to `out`.

        Examples are announcing message ids, evicting cached messages, pinging neighbors and fetching missed messages.
        """
        kind = type(timer)
        if kind is GraftDue:
            self.broadcaster.graft_due(timer.id, now_s, out)  # type: ignore[union-attr]
        elif kind is AnnounceDue:
            self.broadcaster.announce_due(timer, out)  # type: ignore[arg-type]
        elif kind is EvictDue:
            self.broadcaster.evict(now_s, out)
        elif kind is PruneDue:
            self.broadcaster.prune_due(now_s, out)
        elif kind is MaintainDue:
            self._maintain(now_s, out)
        elif kind is RepairDue:
            if self.repair is not None:
                self.repair.due(now_s, self.membership.active, out)
                self._report_lost(out)
                self._end_of_hold(out)
        elif kind is ShuffleDue:
            self.membership.shuffle_due(now_s, out)
        elif kind is NeighborTimeout:
            self.membership.neighbor_timeout(timer, now_s, out)  # type: ignore[arg-type]
            self._propagate_changes(now_s, out)

    # --- internals ---------------------------------------------------------------------------------------------------

    def _begin(self, now_s: float, out: list[Output]) -> None:
        self.membership.begin(now_s, out)
        if not self._maintained:
            self._maintained = True
            after_s = self._profile.links.tick_lonely_s * (0.5 + self._rng.random())
            self._maintain_at_s = now_s + after_s
            out.append(SetTimer(after_s, MaintainDue(self._topic)))

    def _propagate_changes(self, now_s: float, out: list[Output]) -> None:
        """Tell the parts that broadcast, ping and recover messages about newly added and removed neighbors.

        Peers that failed are reported to `contacts`, which keeps track of peers to reconnect to.
        """
        membership = self.membership
        if membership.failed:
            failed, membership.failed = membership.failed, []
            for peer in failed:
                self.contacts.was_lost(peer, now_s)
        if not membership.changes:
            return
        changes, membership.changes = membership.changes, []
        self._busy_until_s = now_s + BUSY_FOR_S
        for peer, came in changes:
            self.broadcaster.begin(now_s, out)
            if came:
                self.broadcaster.neighbor_up(peer)
                self.contacts.joined(now_s)
                if self._survey is not None:
                    self._survey.reached(peer, now_s)
                if not self._profile.iroh_wire:
                    out.append(Send(peer, Message(self._topic, Ping(self.links.up(peer, now_s)))))
                if self.repair is not None:
                    self.repair.neighbor_up(peer, now_s, out)
            else:
                self.broadcaster.neighbor_down(peer)
                self.links.down(peer)
                if self.repair is not None:
                    self.repair.neighbor_down(peer)

    def _maintain(self, now_s: float, out: list[Output]) -> None:
        """Run periodic maintenance: ping silent neighbors, remove dead neighbors, find replacements, and retry joining
        the topic.

        Also contact peers that disappeared earlier, in case a network partition has ended (spec gossip 18: W2, W3, W4).
        """
        if now_s < self._maintain_at_s:
            return  # stale timer from before the topic was rejoined
        membership = self.membership
        contacts = self.contacts
        pings, dead = self.links.due(now_s)
        for peer, nonce in pings:
            out.append(Send(peer, Message(self._topic, Ping(nonce))))
        for peer in dead:
            membership.silent(peer, now_s, out)
        membership.expire(now_s)
        if self._survey is not None:
            self._run_survey(self._survey, now_s, out)
        if len(membership.active) + len(membership.pending) < self._profile.membership.active_capacity:
            membership.refill(now_s, out)
        isolated = not membership.active
        if isolated or not membership.has_room_to_ask():
            for peer in contacts.retry(now_s, membership.active, membership.passive):
                membership.request_join(peer, now_s, out)
        lost = contacts.recontact(now_s, membership.active)
        if lost is not None:
            membership.request(lost, HIGH, now_s, out)
        self._propagate_changes(now_s, out)
        links = self._profile.links
        busy = bool(membership.pending) or self.links.suspects() or now_s < self._busy_until_s
        after_s = links.tick_busy_s if busy else links.tick_idle_s
        if isolated and self.contacts.soon():
            after_s = links.tick_lonely_s
        after_s *= 0.9 + self._rng.random() / 5
        self._maintain_at_s = now_s + after_s
        out.append(SetTimer(after_s, MaintainDue(self._topic)))

    def _on_ping(self, sender: PeerId, ping: Ping, now_s: float, out: list[Output]) -> None:
        if self._is_linked(sender):
            out.append(Send(sender, Message(self._topic, Pong(ping.nonce))))
            return
        if ping.nonce == _SURVEY_NONCE:
            if self._survey is not None:
                self._survey.pinged_by(sender, now_s)
            neighbors = up_to(self._rng, list(self.membership.active), self._profile.membership.active_capacity)
            out.append(Send(sender, Message(self._topic, ShuffleReply(tuple(map(PeerInfo, neighbors))))))
        self._not_neighbors(sender, out)

    def _on_repair_message(self, sender: PeerId, body: Body, now_s: float, out: list[Output]) -> None:
        """Dispatch a message of the repair protocol. A non-neighbor can take part only in fetching from the author."""
        if self.repair is None or self._backlog is None:
            return
        if sender in self.membership.active:
            self._backlog.retention.observe(body, now_s)
            self.repair.received(sender, body, now_s, out)  # type: ignore[arg-type]
            self._report_lost(out)
            self._end_of_hold(out)
        elif type(body) is Fetch:
            self._backlog.retention.observe(body, now_s)
            response = self._backlog.server.respond(sender, body, now_s)
            out += [Send(sender, Message(self._topic, part)) for part in response]
        elif type(body) is Digest:
            self.repair.offered(sender, body, now_s)

    def _may_broadcast(self, sender: PeerId, body: Body) -> bool:
        """Return whether to process a message of the broadcast protocol. Only payloads can come from non-neighbors."""
        if type(body) is not Gossip:
            return sender in self.membership.active
        return self._is_linked(sender) or (self._backlog is not None and self._backlog.client.accepts(sender, body))

    def _run_survey(self, survey: Survey, now_s: float, out: list[Output]) -> None:
        for peer in survey.to_return_to(now_s, self._is_linked) + survey.to_link(now_s, self._is_linked):
            self.membership.request(peer, HIGH, now_s, out)
        out += [
            Send(peer, Message(self._topic, Ping(_SURVEY_NONCE))) for peer in survey.to_ping(now_s, self._is_linked)
        ]

    def _inform_survey(self, survey: Survey, sender: PeerId, body: Body, now_s: float, out: list[Output]) -> None:
        """Tell the survey what a membership message shows, and offer a free place to a member that it has found."""
        membership = self.membership
        if type(body) is Shuffle and sender in membership.active:
            survey.reached(body.origin, now_s, directly=False)  # a Shuffle travels only between neighbors
        elif type(body) is Disconnect:
            has_room = len(membership.active) + len(membership.pending) < self._profile.membership.active_capacity
            if body.reason is Reason.EVICTED:
                survey.evicted_by(sender, now_s)
            elif (
                survey.responded(sender, now_s, is_member=body.alive) and has_room and not self.links.is_metered(sender)
            ):
                membership.request(sender, LOW, now_s, out)

    def _is_linked(self, peer: PeerId) -> bool:
        return peer in self.membership.active or self.membership.awaited(peer)

    def _not_neighbors(self, peer: PeerId, out: list[Output]) -> None:
        out.append(Send(peer, Message(self._topic, _NOT_NEIGHBORS)))

    def _largest_size(self, message: Gossip) -> int:
        if self._profile.iroh_wire:
            return postcard.largest_size(message)
        return codec.largest_size(Message(self._topic, message))

    def _is_well_formed(self, message: Gossip) -> bool:
        """Return whether a received broadcast message is small enough to forward, and has the right kind of id.

        Among gateways the id must be a `Stamp` (publisher, incarnation, sequence number). In the iroh-gossip protocol a
        `Stamp` is not allowed.
        """
        if (type(message.id) is Stamp) == self._profile.iroh_wire:
            return False
        limit = self._profile.limits.message_bytes_max
        return len(message.content) + FRAMING_BYTES_MAX <= limit or self._largest_size(message) <= limit

    def _is_authentic(self, sender: PeerId, message: Gossip) -> bool:
        """Return whether a message's signature or content hash is valid (spec gossip 7.5; 18, W35)."""
        key = message.id
        if self._authors is None:
            return key == content_id(message.content)
        if type(key) is not Stamp or key.number < 1 or key.author == self._me:
            return False
        if message.round is None and (key.author != sender or not self._is_new_direct(key)):
            return False
        if self._verify is not None and not self._verify(
            key.author, signed_bytes(self._topic, message), message.signature
        ):
            return False
        if message.round is None:
            self._direct[key[:2]].add(key.number)
        return True

    def _is_new_direct(self, key: Stamp) -> bool:
        """Return whether a single-hop message, which its publisher sends only to its neighbors, is not a duplicate.

        `key` is the message's id. Missed single-hop messages are never fetched, so old gaps in their numbering are
        forgotten.
        """
        log = self._direct.get(key[:2])
        if log is None:
            if any(author == key.author and life > key.incarnation for author, life in self._direct):
                return False
            while len(self._direct) >= DIRECT_AUTHORS_MAX:
                del self._direct[next(iter(self._direct))]
            log = self._direct[key[:2]] = AuthorLog(key.number)
        elif key.number > log.upto + DIRECT_AUTHORS_MAX:
            log.give_up(key.number - DIRECT_AUTHORS_MAX)
        return not log.has(key.number)

    def _in_order(self, before: int, now_s: float, out: list[Output]) -> None:
        """Put newly received messages into each publisher's order, if ordered delivery is on.

        `out` is the list of actions for the caller, and is changed in place. The deliveries in `out[before:]` pass
        through the reorder buffer. Reports of newly lost messages are appended even if ordered delivery is off.
        """
        if self._ordering is not None:
            rest = out[before:]
            del out[before:]
            for output in rest:
                if type(output) is Emit and type(output.event) is Delivered and output.event.round is not None:
                    out += [Emit(self._topic, event) for event in self._ordering.take(output.event)]
                else:
                    out.append(output)
        self._report_lost(out)
        self._limit_held_back(out)

    def _limit_held_back(self, out: list[Output]) -> None:
        """Keep the reorder buffer within its memory limit.

        While it is too full, take the publisher that uses the most memory, report its missing messages as lost, and
        deliver its buffered ones.
        """
        ordering = self._ordering
        authors = self._authors
        if ordering is None or authors is None:
            return
        while ordering.size_bytes > self._profile.limits.held_back_bytes:
            if ordering.held:
                ordering.held = False
            else:
                for life in ordering.largest_author():
                    authors.give_up(life)
                    self._report_lost(out)
                    out += [Emit(self._topic, event) for event in ordering.flush(life)]
            out += [Emit(self._topic, event) for event in ordering.release_all()]

    def _end_of_hold(self, out: list[Output]) -> None:
        """Deliver the buffered messages if the wait for the topic's history has ended.

        The history consists of the messages from before we joined. All delivery is paused while it is awaited.
        """
        if self._ordering is not None and self._ordering.held and self.repair is not None and not self.repair.history:
            self._ordering.held = False
            out += [Emit(self._topic, event) for event in self._ordering.release_all()]

    def _report_lost(self, out: list[Output]) -> None:
        authors = self._authors
        if authors is None or not authors.lost:
            return
        lost, authors.lost = authors.lost, []
        for wanted in lost:
            if self._ordering is not None:
                # Deliver the messages before the gap first.
                out += [Emit(self._topic, event) for event in self._ordering.release(wanted[:2], wanted.first)]
            out.append(Emit(self._topic, Missed(*wanted)))
        if self._ordering is not None:
            out += [Emit(self._topic, event) for event in self._ordering.release_all()]

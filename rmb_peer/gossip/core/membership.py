"""HyParView membership protocol for one topic (spec gossip 6).

Maintains the active view (neighbors) and the passive view (backup peers), and reports neighbor changes in `changes`.
Failure detection is in `failure_detector`, and join retries are in `contacts`.
"""

from collections.abc import Callable
from typing import Any

from rmb_peer.gossip.core.codec import peer_data_max
from rmb_peer.gossip.core.config import Profile
from rmb_peer.gossip.core.events import (
    DisconnectPeer,
    Emit,
    NeighborDown,
    NeighborTimeout,
    NeighborUp,
    Output,
    PeerDataLearned,
    Send,
    SetTimer,
    ShuffleDue,
)
from rmb_peer.gossip.core.messages import (
    Disconnect,
    ForwardJoin,
    Join,
    MembershipBody,
    Message,
    Neighbor,
    PeerId,
    PeerInfo,
    Priority,
    Reason,
    Shuffle,
    ShuffleReply,
    TopicId,
)
from rmb_peer.gossip.core.rng import Rng, up_to

HIGH = Priority.HIGH
LOW = Priority.LOW

JOIN_AWAITED_S = 5.0
"""Seconds to wait for a peer's response to our request to join a topic. The value is an estimate."""

_RETURN_S = 120.0
"""Seconds after an eviction in which a request of high priority restores the link. It covers two join retries."""

_METERED_REFUSED_S = 3600.0
"""Replaces `refused_for_s` on a link that is paid by volume."""

_INFO_BYTES = 40
"""Maximum bytes that one entry of a peer list takes in a gossip message, not counting the peer's addresses."""


class NeighborRequest:
    """Our request to become a peer's neighbor in a topic, while it awaits the response.

    Attributes:
        attempt: a counter that distinguishes its timer from those of earlier requests.
        priority: if high, we may drop one of our neighbors to make space when the peer accepts.
        sent_at_s: when the request was sent.
    """

    __slots__ = ("attempt", "priority", "sent_at_s")

    def __init__(self, attempt: int, priority: Priority, sent_at_s: float) -> None:
        self.attempt = attempt
        self.priority = priority
        self.sent_at_s = sent_at_s


class HyParView:
    """Membership state machine (HyParView) of one topic: chooses this node's neighbors and keeps replacements for them.

    Attributes:
        active: neighbors, in the order in which they were added.
        passive: backup peers; disjoint from `active`, and without this node.
        pending: peers that we asked to become neighbors and that have not responded.
        changes: (peer, whether it was added) for changes to `active` that the caller has not yet consumed.
        failed: peers that did not respond or disappeared, not yet consumed by the caller.
        refused: for each peer that rejected a request, the time until which it is skipped.
        is_metered: returns whether the link to a peer is paid by volume.
        _dependents: neighbors whose link was restored after an eviction, and that are not evicted again.
        _parted: for each peer that we evicted or that evicted us, the time until which the link can be restored.
        _answered: for each peer that we responded to, the time until which its `Neighbor` message counts as a
            confirmation, not a new request. Only for the iroh-gossip protocol, which does not mark responses.
    """

    def __init__(
        self, me: PeerId, topic: TopicId, profile: Profile, rng: Rng, is_metered: Callable[[PeerId], bool]
    ) -> None:
        self._me = me
        self._topic = topic
        self._config = profile.membership
        self._contacts = profile.contacts
        self._iroh_wire = profile.iroh_wire
        self._limits = profile.limits
        self._rng = rng
        self._my_data: bytes | None = b""
        self.active: dict[PeerId, None] = {}
        self.passive: dict[PeerId, None] = {}
        self.pending: dict[PeerId, NeighborRequest] = {}
        self.changes: list[tuple[PeerId, bool]] = []
        self.failed: list[PeerId] = []
        self.refused: dict[PeerId, float] = {}
        self._peer_data: dict[PeerId, bytes] = {}
        self._answered: dict[PeerId, float] = {}
        self._joining: dict[PeerId, float] = {}
        self.is_metered = is_metered
        self._dependents: set[PeerId] = set()
        self._parted: dict[PeerId, float] = {}
        self._attempts = 0
        self._shuffle_at_s: float | None = None
        self._join_tokens = float(profile.contacts.joins_burst)
        self._join_tokens_at_s = 0.0
        self.neighbor_timeout_s = profile.membership.neighbor_timeout_s
        self.handlers: dict[type[Any], Callable[[PeerId, Any, float, list[Output]], None]] = {
            Join: self._on_join,
            ForwardJoin: self._on_forward_join,
            Shuffle: self._on_shuffle,
            ShuffleReply: self._on_shuffle_reply,
            Neighbor: self._on_neighbor,
            Disconnect: self._on_disconnect,
        }

    # --- inputs ------------------------------------------------------------------------------------------------------

    def received(self, sender: PeerId, body: MembershipBody, now_s: float, out: list[Output]) -> None:
        """Process a received message about joining the topic, changing neighbors or exchanging peers.

        Afterwards the sender is disconnected, unless it is a neighbor or owes us a response (spec gossip 6.2).
        """
        self.handlers[type(body)](sender, body, now_s, out)
        if type(body) is not Disconnect and sender not in self.active and not self.awaited(sender):
            out.append(DisconnectPeer(sender))

    def awaited(self, peer: PeerId) -> bool:
        """Return whether we await this peer's response to our request to join the topic or to become its neighbor."""
        return peer in self.pending or peer in self._joining

    def expire(self, now_s: float) -> None:
        """Mark a peer as failed if our join request to it has timed out.

        Also remove expired entries from `refused` (peers that rejected us) and `_answered` (peers that we responded
        to).
        """
        for peer in [peer for peer, until_s in self._joining.items() if until_s <= now_s]:
            del self._joining[peer]
            self.failed.append(peer)
        for until in (self.refused, self._answered, self._parted):
            for peer in [peer for peer, until_s in until.items() if until_s <= now_s]:
                del until[peer]

    def has_room_to_ask(self) -> bool:
        """Return whether a new request to join the topic is unnecessary.

        It is unnecessary in three cases: this node has the maximum number of neighbors, it awaits a response to a
        neighbor request, or it knows a backup peer to ask.
        """
        return self._full() or bool(self.pending) or bool(self.passive)

    def begin(self, now_s: float, out: list[Output]) -> None:
        """Schedule the first shuffle, the periodic exchange of known peers with another node (spec gossip 6.2)."""
        if self._shuffle_at_s is None:
            self._shuffle_at_s = now_s + self._config.shuffle_interval_s
            out.append(SetTimer(self._config.shuffle_interval_s, ShuffleDue(self._topic)))

    def update_my_data(self, data: bytes) -> None:
        """Set the encoded addresses at which this node tells other peers to reach it (spec gossip 6.13)."""
        self._my_data = data

    def request_join(self, peer: PeerId, now_s: float, out: list[Output]) -> None:
        """Send a `Join` message to `peer`, a known member of the topic, to join through it (spec gossip 6.4)."""
        if peer == self._me or peer in self.active:
            return
        if len(self._joining) < self._limits.pending:
            self._joining[peer] = now_s + JOIN_AWAITED_S
        self._send(peer, Join(self._my_data), out)

    def peer_disconnected(self, peer: PeerId, now_s: float, out: list[Output]) -> None:
        """Remove a peer that the transport lost or could not reach, and try to gain another neighbor instead (spec
        gossip 6.11).
        """
        was_pending = self.pending.pop(peer, None) is not None
        if peer in self.active:
            self._remove_active(peer, Reason.UNREACHABLE, keep=False, now_s=now_s, out=out)
            self.failed.append(peer)
        elif was_pending:  # otherwise the connection was no longer in use
            self._forget(peer)
            self.failed.append(peer)
            self.refill(now_s, out)

    def silent(self, peer: PeerId, now_s: float, out: list[Output]) -> None:
        """Remove a neighbor that no longer responds to pings, and send it a Disconnect in case it is alive."""
        if peer in self.active:
            self._send(peer, Disconnect(True, Reason.UNREACHABLE), out)
            out.append(DisconnectPeer(peer))
            self._remove_active(peer, Reason.UNREACHABLE, keep=False, now_s=now_s, out=out)
            self.failed.append(peer)

    def quit(self, out: list[Output]) -> None:
        """Disconnect from every neighbor, to leave the topic (spec gossip 6.12)."""
        for peer in list(self.active):
            del self.active[peer]
            self._disconnect(peer, False, Reason.LEAVING, out)

    def neighbor_timeout(self, timer: NeighborTimeout, now_s: float, out: list[Output]) -> None:
        """Handle the timeout of our request to become a peer's neighbor: mark that peer as failed, and ask another peer
        (spec gossip 6.10).
        """
        request = self.pending.get(timer.peer)
        if request is None or request.attempt != timer.attempt:
            return
        del self.pending[timer.peer]
        self._forget(timer.peer, data=False)
        self.failed.append(timer.peer)
        self.refill(now_s, out)

    def shuffle_due(self, now_s: float, out: list[Output]) -> None:
        """Send a sample of the peers that we know (a `Shuffle` message) to a random neighbor, and set the timer for
        sending the next sample.

        See spec gossip 6.9.
        """
        if self._shuffle_at_s is None or now_s < self._shuffle_at_s:
            return  # stale timer from before the topic was rejoined
        self._shuffle_at_s = now_s + self._config.shuffle_interval_s
        out.append(SetTimer(self._config.shuffle_interval_s, ShuffleDue(self._topic)))
        if not self.active:
            return
        target = self._rng.choice(list(self.active))
        nodes = up_to(self._rng, [peer for peer in self.active if peer != target], self._config.shuffle_active)
        nodes += up_to(self._rng, [peer for peer in self.passive if peer != target], self._config.shuffle_passive)
        infos = (*self._infos(nodes), PeerInfo(self._me, self._my_data))
        self._send(target, Shuffle(self._me, infos, self._config.shuffle_walk_ttl), out)

    def refill(self, now_s: float, out: list[Output], exclude: PeerId | None = None) -> None:
        """While this node has fewer neighbors than the maximum, ask backup peers (known members that are not neighbors)
        to become neighbors, one per free place (spec gossip 6.3).

        The peer `exclude` is not asked.
        """
        free = self._config.active_capacity - len(self.active) - len(self.pending)
        for _ in range(free):
            candidates = [peer for peer in self.passive if peer != exclude and peer not in self.pending]
            if self.active:
                candidates = [peer for peer in candidates if self.refused.get(peer, 0.0) <= now_s]
            if not candidates:
                return
            self.request(self._rng.choice(candidates), LOW if self.active else HIGH, now_s, out)

    def request(
        self, peer: PeerId, priority: Priority, now_s: float, out: list[Output], ours: Priority | None = None
    ) -> None:
        """Ask a peer to become a neighbor, and start the request's timeout.

        `priority` is sent to the peer; if high, the peer must make space for us. `ours`, by default the same, decides
        whether we evict one of our own neighbors when the peer accepts.
        """
        if peer in self.pending or len(self.pending) >= self._limits.pending:
            return
        self._attempts += 1
        self.pending[peer] = NeighborRequest(self._attempts, priority if ours is None else ours, now_s)
        self._send(peer, Neighbor(priority, self._my_data, None if self._iroh_wire else False), out)
        out.append(SetTimer(self.neighbor_timeout_s, NeighborTimeout(self._topic, peer, self._attempts)))

    # --- messages -----------------------------------------------------------------------------------------------------

    def _on_join(self, sender: PeerId, body: Join, now_s: float, out: list[Output]) -> None:
        """Accept a joining peer as a neighbor, subject to a rate limit, and introduce it to other members.

        The introductions are `ForwardJoin` messages (spec gossip 6.5).
        """
        if self._full() and sender not in self.active and not self._take_token(now_s):
            # Evict no neighbor: only introduce the joining peer to others, and give it some peers to try.
            self._learn(PeerInfo(sender, body.data), sender, out)
            self._disconnect(sender, True, Reason.BUSY, out)
        else:
            self._add_active(PeerInfo(sender, body.data), HIGH, reply=True, now_s=now_s, out=out)
        if sender == self._me:
            return
        message = Message(
            self._topic, ForwardJoin(PeerInfo(sender, self._peer_data.get(sender)), self._config.active_walk_ttl)
        )
        out += [Send(peer, message) for peer in self.active if peer != sender and peer not in self._dependents]

    def _take_token(self, now_s: float) -> bool:
        contacts = self._contacts
        grown = self._join_tokens + (now_s - self._join_tokens_at_s) * contacts.joins_per_s
        self._join_tokens = min(float(contacts.joins_burst), grown)
        self._join_tokens_at_s = now_s
        if self._join_tokens < 1.0:
            return False
        self._join_tokens -= 1.0
        return True

    def _on_forward_join(self, sender: PeerId, body: ForwardJoin, now_s: float, out: list[Output]) -> None:
        """Process a `ForwardJoin`, the notice that a new peer is joining the topic: forward the notice to a random
        neighbor or, at its last hop, ask the new peer to become our neighbor.

        See spec gossip 6.6.
        """
        newcomer = body.peer
        if newcomer.id == self._me or newcomer.id in self.active:
            return
        if body.ttl == 0 or len(self.active) <= 1:
            self._learn(newcomer, sender, out)
            # The joining peer rejects this if it has enough neighbors by now; if it accepts, we free a slot.
            self.request(newcomer.id, LOW, now_s, out, ours=LOW if newcomer.id in self._parted else HIGH)
            return
        if body.ttl == self._config.passive_walk_ttl:
            self._add_passive(newcomer, sender, out)
        if newcomer.id not in self.pending:
            others = [peer for peer in self.active if peer != sender]
            if others:
                self._send(self._rng.choice(others), ForwardJoin(newcomer, body.ttl - 1), out)

    def _on_neighbor(self, sender: PeerId, body: Neighbor, now_s: float, out: list[Output]) -> None:
        """Process a peer's request or agreement to become neighbors: add the peer as a neighbor, or reject the request
        (spec gossip 6.7).
        """
        request = self.pending.pop(sender, None)
        info = PeerInfo(sender, body.data)
        if sender == self._me:
            return
        answer = body.answer
        priority = body.priority
        if answer is None:
            confirms = self._answered.pop(sender, now_s) > now_s
            answer = request is not None or (confirms and sender in self.active)
            if confirms:
                priority = LOW  # if it was evicted since, it gets only a free slot
        self.refused.pop(sender, None)
        self._joining.pop(sender, None)
        if request is not None:
            priority = min(priority, request.priority)
        if answer and request is None and sender not in self.active:
            priority = LOW if self.active else HIGH  # the response to a Join, or a late response
        if not self._add_active(info, priority, reply=not answer, now_s=now_s, out=out):
            self._disconnect(sender, True, Reason.FULL, out)

    def _on_disconnect(self, sender: PeerId, body: Disconnect, now_s: float, out: list[Output]) -> None:
        """Remove the sender of a `Disconnect` from our neighbors, and try to replace it (spec gossip 6.8)."""
        request = self.pending.pop(sender, None)
        self._answered.pop(sender, None)
        if sender in self.active:
            out.append(DisconnectPeer(sender))
            if body.reason is Reason.EVICTED:
                self._note_eviction(sender, now_s)
            self._remove_active(sender, body.reason, keep=body.alive, now_s=now_s, out=out)
        self._joining.pop(sender, None)
        if not body.alive:
            self._forget(sender)
        elif request is not None and len(self.refused) < self._limits.peer_data:
            pause_s = _METERED_REFUSED_S if self.is_metered(sender) else self._contacts.refused_for_s
            self.refused[sender] = now_s + pause_s
        self.refill(now_s, out, exclude=sender)  # W23

    def _on_shuffle(self, sender: PeerId, body: Shuffle, now_s: float, out: list[Output]) -> None:
        """Forward another node's sample of known peers (`Shuffle`) to a random neighbor.

        If this is the last hop, store the peers and reply to that node instead (spec gossip 6.9).
        """
        if body.ttl > 0 and len(self.active) > 1:
            others = [peer for peer in self.active if peer not in (sender, body.origin)]
            if others:
                forwarded = Shuffle(body.origin, body.nodes, min(body.ttl, self._config.shuffle_walk_ttl) - 1)
                self._send(self._rng.choice(others), forwarded, out)
                return
        if body.origin == self._me:
            return
        for info in body.nodes:
            self._add_passive(info, sender, out)
        count = min(len(body.nodes), self._config.shuffle_active + self._config.shuffle_passive + 1)
        self._send(body.origin, ShuffleReply(self._sample(count, body.origin)), out)

    def _on_shuffle_reply(self, sender: PeerId, body: ShuffleReply, now_s: float, out: list[Output]) -> None:
        """Store the peers that another node listed in its `ShuffleReply` as possible replacements for neighbors, and
        try to gain neighbors if we have too few.

        See spec gossip 6.9.
        """
        for info in body.nodes:
            self._add_passive(info, sender, out)
        self.refill(now_s, out)

    # --- helpers (spec gossip 6.3) ------------------------------------------------------------------------------------

    def _send(self, peer: PeerId, body: MembershipBody, out: list[Output]) -> None:
        out.append(Send(peer, Message(self._topic, body)))

    def _full(self) -> bool:
        return len(self.active) >= self._config.active_capacity

    def _learn(self, info: PeerInfo, source: PeerId, out: list[Output]) -> None:
        """Store the network addresses in `info` if `source`, the sender, is the peer that they belong to.

        In the iroh-gossip protocol there is no other source of addresses, so addresses from a third party are also
        accepted until the peer sends its own.
        """
        if info.data is None or info.id == self._me:
            return
        if len(info.data) > peer_data_max(self._limits.message_bytes_max):
            return  # our shuffles would exceed the size limit of their receivers
        old = self._peer_data.get(info.id)
        if info.id != source and (old is not None or not self._iroh_wire):
            return
        if old is None and len(self._peer_data) >= self._limits.peer_data:
            del self._peer_data[next(iter(self._peer_data))]
        self._peer_data[info.id] = info.data
        if info.data and info.data != old:
            out.append(PeerDataLearned(info.id, info.data))

    def _add_passive(self, info: PeerInfo, source: PeerId, out: list[Output]) -> None:
        self._learn(info, source, out)
        peer = info.id
        if peer == self._me or peer in self.active or peer in self.passive:
            return
        if len(self.passive) >= self._config.passive_capacity:
            del self.passive[self._rng.choice(list(self.passive))]
        self.passive[peer] = None

    def _add_active(self, info: PeerInfo, priority: Priority, reply: bool, now_s: float, out: list[Output]) -> bool:
        peer = info.id
        if peer == self._me:
            return False
        self._learn(info, peer, out)
        if peer not in self.active:
            if self._full():
                if priority == LOW:
                    return False
                if peer in self._parted and len(self._dependents) < self._config.dependents_max:
                    self._dependents.add(peer)
                else:
                    self._evict(now_s, out)
            self.passive.pop(peer, None)
            self.active[peer] = None
            self.changes.append((peer, True))
            out.append(Emit(self._topic, NeighborUp(peer)))
        if reply:
            if self._iroh_wire and len(self._answered) < self._limits.peer_data:
                self._answered[peer] = now_s + self._config.neighbor_timeout_s
            self._send(peer, Neighbor(priority, self._my_data, None if self._iroh_wire else True), out)
        return True

    def _note_eviction(self, peer: PeerId, now_s: float) -> None:
        if len(self._parted) < self._config.dependents_max:
            self._parted[peer] = now_s + _RETURN_S

    def _evict(self, now_s: float, out: list[Output]) -> None:
        """Drop a neighbor that does not depend on us, if there is one. Prefer one that does not pay for a new link."""
        peers = [peer for peer in self.active if peer not in self._dependents]
        if not peers:
            return
        victim = self._rng.choice([peer for peer in peers if not self.is_metered(peer)] or peers)
        self._note_eviction(victim, now_s)
        del self.active[victim]
        self.changes.append((victim, False))
        out.append(Emit(self._topic, NeighborDown(victim, Reason.EVICTED)))
        self._disconnect(victim, True, Reason.EVICTED, out)
        self._add_passive(PeerInfo(victim), victim, out)

    def _disconnect(self, peer: PeerId, alive: bool, reason: Reason, out: list[Output]) -> None:
        count = self._config.shuffle_active + self._config.shuffle_passive
        self._send(peer, ShuffleReply(self._sample(count, peer)), out)
        self._send(peer, Disconnect(alive, reason), out)
        out.append(DisconnectPeer(peer))

    def _sample(self, count: int, receiver: PeerId) -> tuple[PeerInfo, ...]:
        passive = [peer for peer in self.passive if peer != receiver]
        active = [peer for peer in self.active if peer != receiver]
        nodes = up_to(self._rng, passive, count)
        nodes += up_to(self._rng, active, count - len(nodes))
        return self._infos(nodes)

    def _infos(self, peers: list[PeerId]) -> tuple[PeerInfo, ...]:
        """Return the entries for listing `peers` in an outgoing message: each peer's id and its encoded addresses.

        Addresses are omitted once they would exceed the message size limit.
        """
        infos = []
        left = self._limits.message_bytes_max - len(self._my_data or b"") - _INFO_BYTES * (len(peers) + 2)
        for peer in peers:
            data = self._peer_data.get(peer)
            left -= len(data or b"")
            infos.append(PeerInfo(peer, data if left >= 0 else None))
        return tuple(infos)

    def _remove_active(self, peer: PeerId, reason: Reason, keep: bool, now_s: float, out: list[Output]) -> None:
        del self.active[peer]
        self._dependents.discard(peer)
        self.changes.append((peer, False))
        out.append(Emit(self._topic, NeighborDown(peer, reason)))
        if keep:
            data = self._peer_data.pop(peer, None)
            self._add_passive(PeerInfo(peer, data), peer, out)
        self.refill(now_s, out, exclude=peer)

    def _forget(self, peer: PeerId, data: bool = True) -> None:
        self.passive.pop(peer, None)
        if data:
            self._peer_data.pop(peer, None)

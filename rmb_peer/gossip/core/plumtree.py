"""PlumTree broadcast protocol for one topic (spec gossip 7).

A node sends each payload immediately to some neighbors (eager links). The others get only message ids (lazy links). A
link becomes lazy when it delivers a duplicate. It becomes eager again when a missing payload is requested over it. The
eager links thus converge to a spanning tree.

`memory` and `authors` deduplicate and cache messages, `membership` chooses the neighbors, and `repair` recovers the
messages that the tree fails to deliver.
"""

import math
from collections.abc import Callable, Sequence
from typing import Any

from rmb_peer.gossip.core.config import Profile
from rmb_peer.gossip.core.events import (
    AnnounceDue,
    Delivered,
    Emit,
    EvictDue,
    GraftDue,
    Output,
    PruneDue,
    Send,
    SetTimer,
)
from rmb_peer.gossip.core.failure_detector import FailureDetector
from rmb_peer.gossip.core.memory import Memory
from rmb_peer.gossip.core.messages import (
    ROUND_MAX,
    Announcement,
    BroadcastBody,
    Fetch,
    Gossip,
    Graft,
    IHave,
    Message,
    MessageId,
    NotHeld,
    PeerId,
    Prune,
    Stamp,
    TopicId,
    Wanted,
)


class Missing:
    """State of the attempts to get a message that neighbors have reported having, but that has not arrived.

    Attributes:
        announcers: (peer, hop count) of the neighbors that reported it and were not yet asked, oldest first.
        asked: announcers already tried, which are retried when no others are left.
        since_s: time of the first report.
        tries: number of requests (`Graft`) sent.
        timed: whether the timer for the next request is running.
    """

    __slots__ = ("announcers", "asked", "since_s", "timed", "tries")

    def __init__(self, now_s: float) -> None:
        self.announcers: list[tuple[PeerId, int]] = []
        self.asked: list[tuple[PeerId, int]] = []
        self.since_s = now_s
        self.tries = 0
        self.timed = False


class Broadcaster:
    """State machine (PlumTree) that forwards one topic's messages, in full to some neighbors and as ids to the rest.

    Attributes:
        eager: neighbors that are sent payloads immediately.
        lazy: neighbors that are sent only message ids, and request the payloads that they lack.
        missing: messages whose id a neighbor has sent, but whose payload has not arrived.
        highest_round: the highest hop count of any first delivery, for statistics.
    """

    def __init__(
        self,
        me: PeerId,
        topic: TopicId,
        profile: Profile,
        memory: Memory,
        links: FailureDetector,
        genuine: Callable[[PeerId, Gossip], bool],
    ) -> None:
        """Create the state machine that forwards one topic's messages, initially with no neighbors.

        Args:
            me: this node's id.
            topic: the topic id.
            profile: the protocol parameters.
            memory: deduplication state and payload cache.
            links: provides the round-trip times to neighbors.
            genuine: returns whether a message from a sender is authentic.
        """
        self._me = me
        self._topic = topic
        self._config = profile.broadcast
        self._tree = profile.tree
        self._iroh_wire = profile.iroh_wire
        self._limits = profile.limits
        self._memory = memory
        self._links = links
        self._is_authentic = genuine
        self.eager: dict[PeerId, None] = {}
        self.lazy: dict[PeerId, None] = {}
        self.missing: dict[MessageId, Missing] = {}
        self._unannounced: dict[PeerId, dict[MessageId, int]] = {}
        self._unannounced_late: dict[PeerId, dict[MessageId, int]] = {}
        self._announcing = False
        self._announcing_late = False
        self._pruned_at_s: dict[PeerId, float] = {}
        self._reference: MessageId | None = None
        self._suspects: dict[PeerId, None] = {}
        self._quiet_until_s = 0.0
        self._fetched = 0
        self._graft_timers = 0
        """Number of running timers that each trigger a request for one missing message.

        Timers cannot be cancelled, so there can be more timers than messages that are still missing.
        """
        self._grafted_at_s = self._delivered_at_s = -math.inf
        self._delivered: dict[PeerId, float] = {}
        """For each recently active publisher, when a new message from that publisher last arrived unrequested."""
        self._latest_s = self._second_latest_s = -math.inf
        self._initialised = False
        self._evict_at_s = 0.0
        self.entries_max = 1
        self.highest_round = 0
        self.handlers: dict[type[Any], Callable[[PeerId, Any, float, list[Output]], None]] = {
            Gossip: self._on_gossip,
            Prune: self._on_prune,
            Graft: self._on_graft,
            IHave: self._on_ihave,
            NotHeld: self._on_not_held,
        }

    # --- inputs ------------------------------------------------------------------------------------------------------

    def begin(self, now_s: float, out: list[Output]) -> None:
        """Start the timer that removes expired payloads and message ids, unless it is running (spec gossip 7.1)."""
        if not self._initialised:
            self._initialised = True
            self.evict(now_s, out)

    def received(self, sender: PeerId, body: BroadcastBody, now_s: float, out: list[Output]) -> None:
        """Process a peer's broadcast-related message, appending the resulting actions to `out`.

        It carries a payload, lists ids of new messages, asks us to start or stop sending payloads, or says that a
        payload is unavailable.
        """
        self.handlers[type(body)](sender, body, now_s, out)

    def neighbor_up(self, peer: PeerId) -> None:
        """Add a neighbor as eager (it is sent payloads), or as lazy (only message ids) if enough are already eager.

        This avoids duplicates (spec gossip 7.2; 18, W11).
        """
        if len(self.eager) >= self._tree.eager_at_start:
            self.lazy[peer] = None
        else:
            self.lazy.pop(peer, None)
            self.eager[peer] = None

    def neighbor_down(self, peer: PeerId) -> None:
        """Stop forwarding to a former neighbor, and discard the message ids queued for it or reported by it.

        See spec gossip 7.3.
        """
        for key, missing in list(self.missing.items()):
            missing.announcers = [entry for entry in missing.announcers if entry[0] != peer]
            missing.asked = [entry for entry in missing.asked if entry[0] != peer]
            if not missing.announcers and not missing.asked:
                del self.missing[key]
        self.eager.pop(peer, None)
        self.lazy.pop(peer, None)
        self._unannounced.pop(peer, None)
        self._unannounced_late.pop(peer, None)
        self._pruned_at_s.pop(peer, None)
        self._suspects.pop(peer, None)

    def broadcast(self, message: Gossip, now_s: float, out: list[Output]) -> None:
        """Send our own message in full to the eager neighbors, and only its id to the other, lazy ones.

        See spec gossip 7.4.
        """
        targets = self.eager
        if message.round is not None:
            self._memory.remember(message, now_s)
            self._passed(message.id, now_s, out)
            self._announce(message.id, 0, (), out)
        else:
            targets = self.eager | self.lazy
        wrapped = Message(self._topic, message)
        out += [Send(peer, wrapped) for peer in sorted(targets)]

    def graft_due(self, key: MessageId, now_s: float, out: list[Output]) -> None:
        """Request the missing message `key` from the next neighbor that reported having it, because the timer for its
        arrival has expired (spec gossip 7.9).
        """
        self._graft_timers = max(0, self._graft_timers - 1)
        missing = self.missing.get(key)
        if missing is None or self._memory.seen(key):
            return
        if type(key) is Stamp and self.is_queued(key.author, missing.since_s, now_s):
            self._graft_after(self._graft_first_s(), key, out)
            return
        missing.timed = False
        if not missing.announcers:
            if not missing.asked or missing.tries >= self._tree.graft_tries:
                del self.missing[key]  # left to repair
                return
            missing.announcers, missing.asked = missing.asked, []
        peer, hops = missing.announcers.pop(0)
        missing.asked.append((peer, hops))
        missing.tries += 1
        missing.timed = True
        body: Graft | Fetch = Graft(key, hops)
        if isinstance(key, Stamp) and self._only_slow(key.author, now_s):
            body = Fetch((Wanted(*key[:2], key.number, key.number),))
        else:
            self._grafted_at_s = now_s
            self._to_eager(peer)
        out.append(Send(peer, Message(self._topic, body)))
        self._graft_after(self._graft_next_s(peer), key, out)

    def is_queued(self, author: PeerId, since_s: float, now_s: float) -> bool:
        """Return whether a missing message is probably just waiting in a send queue, and so need not be requested yet.

        `author` is the message's publisher, and `since_s` is when it was first missed.

        The waiting time differs between nodes, so that they do not all ask at once if forwarding has really broken. The
        first node's request also restores delivery to the nodes downstream of it.
        """
        patience_s = self._tree.patience_s * (1 + self._me * 5 % 13 / 13)
        if now_s < self._delivered.get(author, -math.inf) + patience_s:
            return now_s < since_s + 4 * patience_s
        return now_s < since_s + patience_s and now_s < self._delivered_at_s + 2 * self._graft_first_s()

    def _only_slow(self, author: PeerId, now_s: float) -> bool:
        """Return whether a missing message is probably only delayed, because other messages are still arriving.

        If so, the caller fetches only that message and sends no graft. A graft asks a neighbor to push all future
        payloads, which would duplicate every message. Occasionally the result is false anyway, in case only part of the
        broadcast tree works (spec gossip 18: W11).
        """
        if self._tree.patience_s:
            return now_s < max(self._grafted_at_s, self._delivered.get(author, -math.inf)) + self._tree.patience_s
        self._fetched += 1
        return self._busy(now_s) and self._fetched % self._tree.graft_every != 0

    def announce_due(self, timer: AnnounceDue, out: list[Output]) -> None:
        """Send neighbors the queued ids of new messages (`IHave`), so that they can request any they lack.

        See spec gossip 7.7.
        """
        if timer.late:
            self._announcing_late = False
            unannounced, self._unannounced_late = self._unannounced_late, {}
        else:
            self._announcing = False
            unannounced, self._unannounced = self._unannounced, {}
        for peer in sorted(unannounced):
            entries = [Announcement(key, hops) for key, hops in unannounced[peer].items()]
            for start in range(0, len(entries), self.entries_max):
                part = tuple(entries[start : start + self.entries_max])
                out.append(Send(peer, Message(self._topic, IHave(part))))

    def evict(self, now_s: float, out: list[Output]) -> None:
        """Remove expired payloads and seen message ids from the cache, and schedule the next run (spec gossip 7.10)."""
        if now_s < self._evict_at_s:
            return  # stale timer from before the topic was rejoined
        self._evict_at_s = now_s + self._config.evict_interval_s
        self._memory.sweep(now_s)
        if self._delivered:
            before_s = now_s - 2 * self._tree.patience_s
            self._delivered = {author: at_s for author, at_s in self._delivered.items() if at_s > before_s}
        out.append(SetTimer(self._config.evict_interval_s, EvictDue(self._topic)))

    # --- messages -----------------------------------------------------------------------------------------------------

    def _on_gossip(self, sender: PeerId, body: Gossip, now_s: float, out: list[Output]) -> None:
        """Deliver and forward a new payload (spec gossip 7.5).

        For a duplicate, consider telling the sender to send us only message ids from now on.
        """
        key = body.id
        known = body.round is not None and self._memory.seen(key)  # avoids verifying duplicates
        if not known and not self._is_authentic(sender, body):
            return
        if body.round is None:
            out.append(Emit(self._topic, Delivered(body.content, sender, None, body.id)))  # never forwarded
            return
        if known:
            first = self._memory.held(key)
            if not (body.repair or (first is not None and first.repair)):  # a repair does not indicate a cycle
                self._prune(sender, key, now_s, out)
            return
        forwarded = body._replace(
            round=min(body.round + 1, ROUND_MAX), repair=body.repair and self._tree.patience_s > 0
        )
        self._memory.remember(forwarded, now_s)
        self._passed(key, now_s, out)
        wrapped = Message(self._topic, forwarded)
        missing = self.missing.pop(key, None)
        have = [sender]
        if missing is not None:
            have += [peer for peer, _ in missing.announcers + missing.asked]
        out += [Send(peer, wrapped) for peer in sorted(self.eager) if peer not in have]
        self._announce(key, forwarded.round or 0, have, out)
        if not body.repair:
            if now_s >= self._pruned_at_s.get(sender, -math.inf) + 4 * self._tree.patience_s:
                self._to_eager(sender)
            if self._tree.patience_s and type(key) is Stamp:
                self._delivered[key.author] = self._delivered_at_s = now_s
            self.highest_round = max(self.highest_round, body.round)
        out.append(Emit(self._topic, Delivered(body.content, sender, body.round, key, body.repair)))

    def prune_due(self, now_s: float, out: list[Output]) -> None:
        """Tell the neighbors that were found redundant during a burst of messages to send us only message ids.

        One message of the burst serves as the reference. A neighbor is redundant if it sent a duplicate of that
        message; see `_prune`.
        """
        suspects, self._suspects = self._suspects, {}
        self._reference = None
        self._quiet_until_s = now_s + self._tree.prune_quiet_rtts * self._links.longest_rtt_s
        for peer in suspects:
            if peer in self.eager:
                self._prune_now(peer, now_s, out)

    def _prune(self, sender: PeerId, key: MessageId, now_s: float, out: list[Output]) -> None:
        """React to a duplicate payload: tell its sender to send us only message ids from now on (pruning).

        Outside a burst of messages this happens immediately. In a burst, each message takes different fastest paths.
        Pruning for every duplicate would then disconnect the broadcast tree. So each node watches for a period and
        picks the message with the smallest id. It prunes only the senders of that message's duplicates. This needs no
        coordination between nodes (spec gossip 18: W11).
        """
        self._cancel_announcement(sender, key)
        if sender not in self.eager:
            if sender in self.lazy and now_s >= self._pruned_at_s.get(sender, 0.0) + self._links.rtt_s(sender):
                self._prune_now(sender, now_s, out)  # the last Prune was lost
            return
        if self._reference is None and not self._busy(now_s):
            self._prune_now(sender, now_s, out)  # no burst, so prune immediately
            return
        self._watch(key, now_s, out)
        if key == self._reference:
            self._suspects[sender] = None

    def _passed(self, key: MessageId, now_s: float, out: list[Output]) -> None:
        """Record the time at which the new message `key` was forwarded, to detect bursts of messages.

        In a burst, one message is chosen to find redundant neighbors: those that send a duplicate of it. `_watch`
        checks whether to choose `key`.
        """
        self._second_latest_s, self._latest_s = self._latest_s, now_s
        self._watch(key, now_s, out)

    def _busy(self, now_s: float) -> bool:
        """Return whether messages are arriving in a burst: at least two new messages within the last few round-trip
        times.
        """
        return self._second_latest_s > now_s - self._tree.prune_watch_rtts * self._links.longest_rtt_s

    def _watch(self, key: MessageId, now_s: float, out: list[Output]) -> None:
        """Consider the message `key` as the reference for finding redundant neighbors during a burst.

        Neighbors that send us a duplicate of the reference message are later told to send only message ids (pruned).
        The first message of a burst becomes the reference and starts the prune timer. A later message replaces it if
        its id is smaller.
        """
        if self._reference is None:
            if now_s >= self._quiet_until_s and self._busy(now_s):
                self._reference = key
                out.append(SetTimer(self._tree.prune_watch_rtts * self._links.longest_rtt_s, PruneDue(self._topic)))
        elif key < self._reference:  # type: ignore[operator] # all of one kind
            self._reference = key
            self._suspects = {}

    def _prune_now(self, peer: PeerId, now_s: float, out: list[Output]) -> None:
        self._pruned_at_s[peer] = now_s
        self._to_lazy(peer)
        out.append(Send(peer, Message(self._topic, Prune())))

    def _on_prune(self, sender: PeerId, body: Prune, now_s: float, out: list[Output]) -> None:
        self._to_lazy(sender)

    def _on_graft(self, sender: PeerId, body: Graft, now_s: float, out: list[Output]) -> None:
        """Start pushing full payloads to the sender, and send the one that it requests (spec gossip 7.9).

        If that payload is no longer cached, send `NotHeld` instead.
        """
        self._to_eager(sender)
        if body.id is None:
            return
        message = self._memory.held(body.id)
        if message is not None:
            out.append(Send(sender, Message(self._topic, message)))
            self._cancel_announcement(sender, body.id)
        elif not self._iroh_wire:
            out.append(Send(sender, Message(self._topic, NotHeld(body.id))))  # W13

    def _on_not_held(self, sender: PeerId, body: NotHeld, now_s: float, out: list[Output]) -> None:
        """Stop requesting a missing message from a peer that no longer caches it."""
        missing = self.missing.get(body.id)
        if missing is not None:
            missing.asked = [entry for entry in missing.asked if entry[0] != sender]
            missing.announcers = [entry for entry in missing.announcers if entry[0] != sender]
            if not missing.announcers and not missing.asked:
                del self.missing[body.id]

    def _on_ihave(self, sender: PeerId, body: IHave, now_s: float, out: list[Output]) -> None:
        """Record the messages that a neighbor reports having and we lack, and start timers for requesting them.

        See spec gossip 7.6.
        """
        for key, hops in body.entries:
            self._cancel_announcement(sender, key)
            if self._memory.seen(key):
                continue
            missing = self.missing.get(key)
            if missing is None:
                if self._graft_timers >= 4 * self._limits.missing:
                    continue  # left to repair
                if len(self.missing) >= self._limits.missing:
                    del self.missing[next(iter(self.missing))]
                missing = self.missing[key] = Missing(now_s)
            known = missing.announcers + missing.asked
            if len(known) < self._limits.announcers and all(peer != sender for peer, _ in known):
                missing.announcers.append((sender, hops))
            if not missing.timed:
                missing.timed = True
                self._graft_after(self._graft_first_s(), key, out)

    # --- helpers ------------------------------------------------------------------------------------------------------

    def _graft_after(self, after_s: float, key: MessageId, out: list[Output]) -> None:
        self._graft_timers += 1
        out.append(SetTimer(after_s, GraftDue(self._topic, key)))

    def _to_eager(self, peer: PeerId) -> None:
        if peer in self.lazy:
            del self.lazy[peer]
            self.eager[peer] = None

    def _to_lazy(self, peer: PeerId) -> None:
        if peer in self.eager:
            del self.eager[peer]
            self.lazy[peer] = None

    def _announce(self, key: MessageId, hops: int, have: Sequence[PeerId], out: list[Output]) -> None:
        """Queue a message's id for each neighbor that is sent only ids (lazy) and is not known to have the message.

        See spec gossip 7.7.
        """
        for peer in self.lazy:
            if peer not in have:
                waiting = self._queue_for(peer).setdefault(peer, {})
                if len(waiting) < self._limits.unannounced:
                    waiting[key] = hops
        if not self._announcing and self._unannounced:
            self._announcing = True
            out.append(SetTimer(self._announce_after_s(), AnnounceDue(self._topic)))
        if not self._announcing_late and self._unannounced_late:
            self._announcing_late = True
            out.append(SetTimer(self._announce_late_s(), AnnounceDue(self._topic, late=True)))

    def _queue_for(self, peer: PeerId) -> dict[PeerId, dict[MessageId, int]]:
        """Return the per-peer queues in which message ids for `peer` wait to be announced.

        There are two sets of queues: one with the normal delay, and one with a longer delay. The two ends of a link
        choose different delays, based on their peer ids. The end that waits longer usually receives a message id first,
        and then need not send it (spec gossip 18: W31).
        """
        late = (self._me < peer) == ((self._me + peer) % 2 == 0)
        return self._unannounced_late if late else self._unannounced

    def _cancel_announcement(self, peer: PeerId, key: MessageId) -> None:
        """Remove `key` from the message ids queued for a peer that already has that message (spec gossip 18: W31)."""
        queue = self._queue_for(peer)
        waiting = queue.get(peer)
        if waiting is not None and waiting.pop(key, None) is not None and not waiting:
            del queue[peer]

    def _announce_late_s(self) -> float:
        return self._announce_after_s() + self._bound(self._tree.announce_late_rtts * self._links.mean_rtt_s)

    def _announce_after_s(self) -> float:
        return self._bound(self._tree.announce_rtts * self._links.mean_rtt_s)

    def _graft_first_s(self) -> float:
        return self._bound(self._tree.graft_first_rtts * self._links.longest_rtt_s)

    def _graft_next_s(self, peer: PeerId) -> float:
        return self._bound(self._tree.graft_next_rtts * self._links.rtt_s(peer))

    def _bound(self, wait_s: float) -> float:
        return min(max(wait_s, self._tree.wait_min_s), self._tree.wait_max_s)

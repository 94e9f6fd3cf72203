"""Ordering of the envelopes sent to one rmb.2 client, from three sources.

- *Direct envelopes* are delivered from memory without Redis, because their senders keep them until acknowledged. This
  is allowed only while no older envelope is elsewhere: the mailbox is empty or fully dequeued, and no append to it is
  in flight.
- *Entries* come from the mailbox and stay there until the client acknowledges them.
- *Pongs* (replies to envelope pings) are for this connection only.

A direct envelope that the client does not acknowledge in time is backed up: appended to the mailbox, in order. All
direct envelopes are backed up before any other append to this mailbox, and when the session ends. During shutdown they
are left for their senders to resend instead. So Redis never holds a newer envelope without the older ones, and a
mailbox that outlives this process is in order (DESIGN.md lists the interleavings).

`all_stored` is the only method that waits for Redis; the others return at once.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Protocol

from relay.delivery.blocks import Blocks
from relay.delivery.feed import Feed
from relay.delivery.sender_epochs import UNKNOWN
from relay.limits.senders import Via
from relay.mailboxes.base import EntryId, MailboxFailed, StoredEnvelope
from relay.monitoring.metrics import Metrics
from relay.routing_rules import Refusal, store_failed
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.large_envelope import readable
from rmb_peer.protocol.link.flows import ends_with_connection
from rmb_peer.protocol.link.link import Link
from rmb_peer.protocol.link.outcomes import IS_AT_PEER, IS_SAFE, LinkOutcome, Window
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent

WAITING_MAX = 256
"""Maximum number of envelopes that wait in memory until a client's flow-control window lets them be sent.

Further envelopes go to the client's mailbox.

See spec rmb 6.10.
"""

WAITING_BYTES_MAX = 1024 * 1024
"""Maximum bytes of in-memory envelopes waiting for space in a client's receive window.

A single larger envelope is allowed. The limit was chosen by estimate.
"""


class DirectSender(Protocol):
    """Interface to the sender of an envelope that the relay delivers straight from memory, without Redis.

    It is used to acknowledge or reject that envelope.
    """

    def settle(self, number: int, outcome: LinkOutcome) -> None:
        """Acknowledge the envelope that has the sequence `number` on the sender's connection.

        `outcome` tells the sender how far the envelope got, such as into the mailbox or to the receiver.
        """
        ...

    def refuse(self, number: int, refusal: Refusal) -> None:
        """Tell the sender that its envelope with sequence number `number` is rejected, for the reason `refusal`."""
        ...

    def leave(self) -> None:
        """Record that an envelope from this sender will get no acknowledgement on the current connection.

        The sender then resends the envelope on another connection.
        """
        ...


class DirectEnvelope:
    """An envelope that is delivered directly from memory, with its acknowledgement state.

    Attributes:
        data: the serialised envelope.
        expires_at_s: the expiry in Unix seconds, used if the envelope must be stored.
        sender, number: the sender to notify of the outcome, and the envelope's sequence number on the sender's
            connection.
        tick: how often the timer of the receiver's send queue (`Handover`) had fired when the envelope arrived.
        came_s: the arrival time on the event loop's clock.
        entry: the mailbox entry id, once stored.
        told: whether the sender has been notified of the outcome.
        ended: whether the client has acknowledged the envelope.
        via: the relay that forwarded the envelope, if any; or, if another process passed it, the sender quotas that it
            counts against.
    """

    __slots__ = ("came_s", "data", "ended", "entry", "expires_at_s", "number", "sender", "tick", "told", "via")

    def __init__(
        self, data: bytes, expires_at_s: int, sender: DirectSender, number: int, via: Via | str | None = None
    ) -> None:
        self.data = data
        self.expires_at_s = expires_at_s
        self.sender = sender
        self.number = number
        self.via = via
        self.tick = 0
        self.came_s = 0.0
        self.entry: EntryId | None = None
        self.told = False
        self.ended = False


OnLink = DirectEnvelope | EntryId | None
"""The object remembered for each item sent to a client, until the client acknowledges the item.

It is the envelope itself if that was sent from memory, the entry id if it came from the mailbox, or `None` for a ping
reply.
"""


class MailboxWriter(Protocol):
    """The mailbox operations that a client's send queue (`Handover`) needs; implemented by `MailboxDelivery`."""

    @property
    def stops_serving(self) -> bool:
        """Whether this relay process is shutting down and no other process remains to deliver from the mailboxes."""

    def under_way(self, owner: Address) -> int:
        """Return how many writes to the owner's mailbox in Redis have been started and are not finished."""

    def back_up(self, owner: Address, envelope: DirectEnvelope, lifetime_s: int, handover: "Handover") -> None:
        """Append an envelope that was held only in memory to the owner's mailbox, where it is valid for `lifetime_s`.

        The result of the write is reported to `handover`, the client's send queue.
        """

    def delete(self, owner: Address, ids: list[EntryId]) -> "asyncio.Future[None]":
        """Delete entries from the owner's mailbox."""


class Handover:
    """Ordered send queue of one rmb.2 client: merges envelopes that bypass Redis, mailbox entries and ping replies.

    Attributes:
        feed: reads the client's mailbox.
        blocks: the senders that the client has blocked; `None` until it blocks one.
        entries_gone: an event that is set once all mailbox entries given to `add` have been passed to the connection.
        leftovers: the number and bytes of the envelopes that the client acknowledged while they were being stored.
            Their senders are done with them, but they take space in the mailbox until they are deleted.
    """

    def __init__(
        self,
        owner: Address,
        link: Link[OnLink],
        feed: Feed,
        delivery: MailboxWriter,
        metrics: Metrics,
        wake: Callable[[], None],
        *,
        patience_s: float,
        now_s: Callable[[], float] = time.time,
    ) -> None:
        """Create an empty queue of the envelopes to send to one rmb.2 client.

        Args:
            owner: the client's address.
            link: the rmb.2 state of the client's connection, which limits the unacknowledged envelopes.
            feed: reads the entries of the client's mailbox.
            delivery: writes to the client's mailbox.
            metrics: the counters to update.
            wake: wakes the task that writes to the connection when there is something to send.
            patience_s: the maximum time for which an envelope is held only in memory.
            now_s: returns the Unix time in seconds, on which entry ids are based.
        """
        self._owner = owner
        self._outgoing = link.outgoing
        self.feed = feed
        self.blocks: Blocks | None = None
        self._delivery = delivery
        self._metrics = metrics
        self._wake = wake
        self._tick_s = patience_s / 2
        self._now_s = now_s
        self._loop = asyncio.get_running_loop()
        self._tick = 0
        self._timer: asyncio.TimerHandle | None = None
        self._held: dict[DirectEnvelope, None] = {}
        """Unacknowledged envelopes for the client that are held only in memory, oldest first."""
        self._waiting: list[DirectEnvelope] = []
        """Envelopes that bypass the mailbox and are waiting for space in the client's receive window."""
        self._waiting_bytes = 0
        self._entries: list[StoredEnvelope] = []
        """Mailbox entries that are waiting for space in the client's receive window."""
        self._pongs: list[DirectEnvelope] = []
        self._storing = 0
        """Number of in-memory envelopes that are currently being written to the mailbox."""
        self._nothing_storing = SingleWaiterEvent()
        self._closed = False
        self.entries_gone = SingleWaiterEvent(rung=True)
        self.leftovers = (0, 0)

    @property
    def waiting(self) -> int:
        """The number of items queued for the client and not yet sent: in-memory envelopes, mailbox entries and ping
        replies.
        """
        return len(self._waiting) + len(self._entries) + len(self._pongs)

    @property
    def backlog(self) -> tuple[int, int]:
        """The number and bytes of the envelopes that are sent but unacknowledged, or wait in memory to be sent."""
        return self._outgoing.unended + len(self._waiting), self._outgoing.unended_bytes + self._waiting_bytes

    def keeps_up(self, limit: Window, size_bytes: int) -> bool:
        """Return whether nothing waits for the client, and one more envelope leaves its `backlog` within `limit`."""
        outgoing = self._outgoing
        return (
            not (self._waiting or self.leftovers[0])
            and outgoing.unended < limit.messages
            and outgoing.unended_bytes + size_bytes <= limit.size_bytes
        )

    def offer(self, envelope: DirectEnvelope, since: int = 0) -> bool:
        """Accept an envelope for delivery from memory, or return false if it must go through the mailbox.

        Args:
            envelope: the envelope.
            since: the number that the sender got when it connected (`SenderEpochs`). The result is false unless the
                mailbox was read to its end after that. The mailbox could otherwise hold older envelopes that this
                sender stored through another relay process.
        """
        if (
            self._closed
            or self._entries
            or not self.feed.drained
            or self._delivery.under_way(self._owner) != self._storing
            or (not self.feed.knows_partners and self.feed.withholds(envelope.data))
        ):
            return False
        if self.feed.verified < since:
            if since != UNKNOWN:
                self.feed.look()
            return False
        data = envelope.data
        size_bytes = len(data)
        outgoing = self._outgoing
        metrics = self._metrics
        if not self._waiting and outgoing.has_room(size_bytes):
            outgoing.put(envelope, data)
            metrics.message_tx += 1
            metrics.message_tx_bytes += size_bytes
            metrics.written.counts[0] += 1  # zero latency; inlined, as a call would dominate the cost
        elif not self._waiting or (
            len(self._waiting) < WAITING_MAX and self._waiting_bytes + size_bytes <= WAITING_BYTES_MAX
        ):
            self._waiting.append(envelope)
            self._waiting_bytes += size_bytes
        else:
            return False
        envelope.tick = self._tick
        envelope.came_s = self._loop.time()
        self._held[envelope] = None
        metrics.direct += 1
        if self._timer is None:
            self._timer = self._loop.call_later(self._tick_s, self._on_tick)
        self._wake()
        return True

    def add(self, entries: list[StoredEnvelope]) -> None:
        """Queue entries read from the client's mailbox for sending.

        Before adding more, wait for the event `entries_gone`, which is set once they have all been sent. Pieces that
        were cut for an earlier connection are deleted instead.
        """
        self.entries_gone.clear()
        if self._closed:  # `entries_gone` then stays clear for good
            return
        if stale := {entry.id for entry in entries if entry.id <= self.feed.inherited and _is_stale(entry.data)}:
            self._metrics.dropped["reconnected"] += len(stale)
            self._delete(list(stale))
        self._entries.extend(entry for entry in entries if entry.id not in stale)
        if not self._entries:
            self.entries_gone.set()
        self._wake()

    def pong(self, pong: DirectEnvelope) -> None:
        """Queue the reply to a ping that the client sent as an envelope (not as a WebSocket ping).

        The ping is acknowledged once the reply is passed to the connection for sending.
        """
        self._pongs.append(pong)
        self._wake()

    def pump(self) -> None:
        """Pass queued items to the link while it accepts them.

        Ping replies go first, then envelopes that bypass the mailbox, then mailbox entries, which are newer.
        """
        link = self._outgoing
        while self._pongs and link.accepts(len(self._pongs[0].data)):
            pong = self._pongs.pop(0)
            self._put(None, pong.data)
            pong.sender.settle(pong.number, IS_AT_PEER)
        while self._waiting and link.accepts(len(self._waiting[0].data)):
            envelope = self._waiting.pop(0)
            self._waiting_bytes -= len(envelope.data)
            self._put(envelope, envelope.data)
            self._metrics.written.add(int((self._loop.time() - envelope.came_s) * 1000))
        if self._waiting or not self._entries:
            return
        while self._entries and link.accepts(len(self._entries[0].data)):
            entry = self._entries.pop(0)
            self._put(entry.id, entry.data)
            self._metrics.written.add(int(self._now_s() * 1000) - entry.id[0])
        if not self._entries:
            self.entries_gone.set()

    def settled(self, entries: list[tuple[OnLink, LinkOutcome]]) -> None:
        """Process the receiving client's acknowledgements of the envelopes that were sent to it.

        An in-memory envelope is then acknowledged to its sender. A mailbox entry is deleted.

        `entries` pairs each sent item with the client's result code. Every code counts as delivered (protocol/link,
        rule 5).
        """
        ids: list[EntryId] = []
        held = self._held
        add = self._metrics.confirmed.add
        now_s = self._loop.time()
        now_ms = int(self._now_s() * 1000)
        for entry, _ in entries:
            if isinstance(entry, DirectEnvelope):
                entry.ended = True
                add(int((now_s - entry.came_s) * 1000))
                if entry in held:
                    del held[entry]
                elif not entry.told:
                    self._count_leftover(entry, 1)
                if entry.entry is not None:
                    ids.append(entry.entry)
                if not entry.told:
                    entry.told = True
                    entry.sender.settle(entry.number, IS_AT_PEER)
            elif entry is not None:
                ids.append(entry)
                add(now_ms - entry[0])
        if ids:
            self._metrics.confirmations += len(ids)
            self._delete(ids)

    def back_up_all(self) -> None:
        """Start writing all in-memory envelopes to the client's mailbox in Redis."""
        if self._held:
            held, self._held = self._held, {}
            for envelope in held:
                self._back_up(envelope)

    async def all_stored(self) -> None:
        """Write all envelopes that are held only in memory to the mailbox, and wait until Redis has stored them.

        The mailbox reader (`Feed`) then knows the entry ids of the envelopes that the client already has, and does not
        deliver them a second time.
        """
        self.back_up_all()
        while self._storing:
            self._nothing_storing.clear()
            await self._nothing_storing.wait()

    def close(self) -> None:
        """Stop delivery because the session has ended; later acknowledgements are still processed. Idempotent.

        Envelopes held only in memory are written to the mailbox, unless the whole relay is shutting down. In that case
        they stay in memory until `give_back` is called, and their senders must resend them.
        """
        if self._closed:
            return
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._waiting.clear()
        self._entries.clear()
        if not self._delivery.stops_serving:
            self.back_up_all()

    def give_back(self) -> None:
        """Leave the envelopes still held only in memory unacknowledged, so that their senders resend them."""
        held, self._held = self._held, {}
        for envelope in held:
            envelope.told = True
            envelope.sender.leave()

    def backed_up(self, envelope: DirectEnvelope, entry_id: EntryId) -> None:
        """Record that an in-memory envelope is now stored in the mailbox as `entry_id`.

        The sender gets the outcome SAFE, which means that no resend is needed. If the receiving client has acknowledged
        the envelope meanwhile, the new mailbox entry is deleted instead.
        """
        self._finish_store()
        envelope.entry = entry_id
        if envelope.ended:
            self._delete([entry_id]).add_done_callback(lambda _: self._count_leftover(envelope, -1))
        elif not envelope.told:
            envelope.told = True
            envelope.sender.settle(envelope.number, IS_SAFE)

    def not_backed_up(self, envelope: DirectEnvelope, error: BaseException | None) -> None:
        """Notify the sender that an in-memory envelope was rejected, because writing it to the mailbox failed.

        The write is not retried, since that could put it behind newer envelopes. If the envelope may have been sent
        to the client already, the rejection says so.
        """
        self._finish_store()
        if envelope.ended:
            self._count_leftover(envelope, -1)
        elif not envelope.told:
            envelope.told = True
            reason = str(error or MailboxFailed("cancelled"))
            if envelope in self._waiting:
                self._waiting.remove(envelope)
                self._waiting_bytes -= len(envelope.data)
                self._wake()
            else:
                reason += ". It may still be delivered"
            envelope.sender.refuse(envelope.number, store_failed(self._owner, reason))

    def _put(self, entry: OnLink, data: bytes) -> None:
        self._outgoing.put(entry, data)
        self._metrics.message_tx += 1
        self._metrics.message_tx_bytes += len(data)

    def _delete(self, ids: list[EntryId]) -> "asyncio.Future[None]":
        deleted = self._delivery.delete(self._owner, ids)
        deleted.add_done_callback(lambda _: self.feed.forget(ids))
        return deleted

    def _count_leftover(self, envelope: DirectEnvelope, change: int) -> None:
        count, size_bytes = self.leftovers
        self.leftovers = count + change, size_bytes + change * len(envelope.data)

    def _back_up(self, envelope: DirectEnvelope) -> None:
        self._storing += 1
        self._delivery.back_up(self._owner, envelope, max(0, envelope.expires_at_s - int(self._now_s())), self)

    def _finish_store(self) -> None:
        self._storing -= 1
        if not self._storing:
            self._nothing_storing.set()

    def _on_tick(self) -> None:
        """Timer callback: move overdue in-memory envelopes to the mailbox.

        An envelope is overdue if the client has not acknowledged it after two timer ticks. A tick is half of the time
        for which an envelope may be held only in memory.
        """
        self._timer = None
        if self._delivery.stops_serving:
            return  # see `close`
        self._tick += 1
        late = []
        for envelope in self._held:
            if self._tick - envelope.tick < 2:
                break
            late.append(envelope)
        for envelope in late:
            del self._held[envelope]
            self._back_up(envelope)
        if self._held:
            self._timer = self._loop.call_later(self._tick_s, self._on_tick)


def _is_stale(data: bytes) -> bool:
    envelope = readable(data)
    return envelope is not None and ends_with_connection(envelope.uid, len(data))

"""What goes to one client that speaks rmb.2, in which order, and from where.

- *Envelopes from memory*: their senders keep them until they have ended, so the store is not touched. This is done only
  while nothing older is elsewhere: the mailbox is empty or was taken completely, and nothing for it is on its way to
  the store.
- *Entries* come from the mailbox and stay there until the client has settled them.
- *Pongs* are for this client alone.

What the client has not settled in time is backed up: appended to the mailbox, in order. So is everything in memory when
anything else is appended to this mailbox, and when the session ends; only while the relay stops it goes back to its
senders. So the store never holds something younger without the older, and a mailbox that outlives this process is in
order (DESIGN.md has the interleavings). Nothing here waits.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Protocol

from relay.delivery.feed import Feed
from relay.delivery.sender_epochs import UNKNOWN
from relay.limits.senders import Via
from relay.mailboxes.base import EntryId, MailboxFailed, StoredEnvelope
from relay.monitoring.metrics import Metrics
from relay.routing_rules import Refusal, store_failed
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.link.link import Link
from rmb_peer.protocol.link.outcomes import IS_AT_PEER, IS_SAFE, LinkOutcome
from rmb_peer.runtime.single_waiter_event import SingleWaiterEvent

WAITING_MAX = 256
"""Envelopes that wait for the client's window (spec rmb 6.10); beyond, envelopes go to the mailbox."""

WAITING_BYTES_MAX = 1024 * 1024
"""Their bytes; a single larger one may wait alone. Estimate, as in `feed`."""


class DirectSender(Protocol):
    """The sender of an envelope, which hears how it ended."""

    def settle(self, number: int, outcome: LinkOutcome) -> None:
        """An envelope of this sender has ended."""
        ...

    def refuse(self, number: int, refusal: Refusal) -> None:
        """An envelope of this sender goes nowhere."""
        ...

    def leave(self) -> None:
        """An envelope of this sender is not going to end: it stays the sender's."""
        ...


class DirectEnvelope:
    """One envelope that is handed over from memory.

    Attributes:
        data: serialised envelope.
        expires_at_s: Unix seconds; for its mailbox, if it has to be stored.
        sender, number: who wants to hear how it ended, and under which number.
        tick: when it came, as its handover counts time.
        came_s: when it came, as the event loop counts time.
        entry: where it is stored, if it is.
        told: whether the sender has heard how it ended.
        ended: whether the client has settled it.
        via: the relay that has brought it, if one has.
    """

    __slots__ = ("came_s", "data", "ended", "entry", "expires_at_s", "number", "sender", "tick", "told", "via")

    def __init__(
        self, data: bytes, expires_at_s: int, sender: DirectSender, number: int, via: Via | None = None
    ) -> None:
        """Begin untold."""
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
"""What a link knows an envelope by: an envelope, an entry, or nothing for a pong."""


class MailboxWriter(Protocol):
    """The mailbox operations that a `Handover` needs; implemented by `Delivery`."""

    @property
    def stops_serving(self) -> bool:
        """Whether the relay is shutting down and no remaining process serves its mailboxes."""

    def under_way(self, owner: Address) -> int:
        """Return the number of in-flight appends to the owner's mailbox."""

    def back_up(self, owner: Address, envelope: DirectEnvelope, lifetime_s: int, handover: "Handover") -> None:
        """Append an envelope that was held only in memory to the owner's mailbox."""

    def delete(self, owner: Address, ids: list[EntryId]) -> "asyncio.Future[None]":
        """Delete entries from the owner's mailbox."""


class Handover:
    """Everything for one client.

    Attributes:
        feed: of its mailbox.
        entries_gone: set when all entries that were added are on the link.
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
        """Start empty.

        Args:
            owner: the client.
            link: to it.
            feed: of its mailbox.
            delivery: the way into its mailbox.
            metrics: counts.
            wake: something was put on the link.
            patience_s: for how long at most an envelope is in memory alone.
            now_s: Unix seconds, which entries are numbered by.
        """
        self._owner = owner
        self._outgoing = link.outgoing
        self.feed = feed
        self._delivery = delivery
        self._metrics = metrics
        self._wake = wake
        self._tick_s = patience_s / 2
        self._now_s = now_s
        self._loop = asyncio.get_running_loop()
        self._tick = 0
        self._timer: asyncio.TimerHandle | None = None
        self._held: dict[DirectEnvelope, None] = {}
        """Envelopes that are in memory alone, oldest first."""
        self._waiting: list[DirectEnvelope] = []
        """Envelopes that are not on the link yet."""
        self._waiting_bytes = 0
        self._entries: list[StoredEnvelope] = []
        """Entries that were taken from the feed and are not on the link yet."""
        self._pongs: list[DirectEnvelope] = []
        self._storing = 0
        """Envelopes of ours that are on their way to the store."""
        self._nothing_storing = SingleWaiterEvent()
        self._closed = False
        self.entries_gone = SingleWaiterEvent(rung=True)

    @property
    def waiting(self) -> int:
        """Envelopes that are not on the link yet."""
        return len(self._waiting) + len(self._entries) + len(self._pongs)

    def offer(self, envelope: DirectEnvelope, since: int = 0) -> bool:
        """Take an envelope without storing it; false when it has to go to the mailbox.

        Args:
            envelope: the envelope.
            since: when its sender came: what he sent by another process before may be in the mailbox, and we have not
                heard of it; see `SenderEpochs`.
        """
        if (
            self._closed
            or self._entries
            or not self.feed.drained
            or self._delivery.under_way(self._owner) != self._storing
        ):
            return False
        if self.feed.verified < since:
            if since != UNKNOWN:
                self.feed.look()
            return False
        data = envelope.data
        size_bytes = len(data)
        outgoing, metrics = self._outgoing, self._metrics
        if not self._waiting and outgoing.has_room(size_bytes):
            outgoing.put(envelope, data)
            metrics.message_tx += 1
            metrics.message_tx_bytes += size_bytes
            metrics.written.counts[0] += 1  # at once; the call would cost more than the rest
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
        """The feed gave these; wait for `entries_gone` before it is asked again."""
        self.entries_gone.clear()
        if not self._closed:  # else nothing more is wanted, ever
            self._entries.extend(entries)
            self._wake()

    def pong(self, pong: DirectEnvelope) -> None:
        """An envelope for this client alone; its ping has ended once this is on the link."""
        self._pongs.append(pong)
        self._wake()

    def pump(self) -> None:
        """Put on the link what its window takes. What was handed over is older than what the feed gave."""
        link = self._outgoing
        while self._pongs and link.has_room(len(self._pongs[0].data)):
            pong = self._pongs.pop(0)
            self._put(None, pong.data)
            pong.sender.settle(pong.number, IS_AT_PEER)
        while self._waiting and link.has_room(len(self._waiting[0].data)):
            envelope = self._waiting.pop(0)
            self._waiting_bytes -= len(envelope.data)
            self._put(envelope, envelope.data)
            self._metrics.written.add(int((self._loop.time() - envelope.came_s) * 1000))
        if self._waiting or not self._entries:
            return
        while self._entries and link.has_room(len(self._entries[0].data)):
            entry = self._entries.pop(0)
            self._put(entry.id, entry.data)
            self._metrics.written.add(int(self._now_s() * 1000) - entry.id[0])
        if not self._entries:
            self.entries_gone.set()

    def settled(self, entries: list[tuple[OnLink, LinkOutcome]]) -> None:
        """The client has settled these, in whichever way: for a client there is only one (protocol/link, rule 5)."""
        ids: list[EntryId] = []
        held, add = self._held, self._metrics.confirmed.add
        now_s, now_ms = self._loop.time(), int(self._now_s() * 1000)
        for entry, _ in entries:
            if isinstance(entry, DirectEnvelope):
                entry.ended = True
                add(int((now_s - entry.came_s) * 1000))
                held.pop(entry, None)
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
        """Store everything that is in memory alone."""
        if self._held:
            held, self._held = self._held, {}
            for envelope in held:
                self._back_up(envelope)

    async def all_stored(self) -> None:
        """Store everything that is in memory alone, and wait: a page that is read then holds nothing that the client
        was given already without the feed knowing its id."""
        self.back_up_all()
        while self._storing:
            self._nothing_storing.clear()
            await self._nothing_storing.wait()

    def close(self) -> None:
        """The session has left. What the client settles afterwards still counts. Closing twice is harmless.

        What is in memory alone is stored. When the relay stops it would only wait there, so it is kept for `give_back`.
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
        """The connection is over: what is still in memory alone, because the relay stops, is its senders' again."""
        held, self._held = self._held, {}
        for envelope in held:
            envelope.told = True
            envelope.sender.leave()

    def backed_up(self, envelope: DirectEnvelope, entry_id: EntryId) -> None:
        """It is stored."""
        self._has_stored()
        envelope.entry = entry_id
        if envelope.ended:
            self._delete([entry_id])
        elif not envelope.told:
            envelope.told = True
            envelope.sender.settle(envelope.number, IS_SAFE)

    def not_backed_up(self, envelope: DirectEnvelope, error: BaseException | None) -> None:
        """The store did not take it, and younger ones may be stored by now; so for its sender it ends here.

        If the client still has it on its link, it may arrive nevertheless.
        """
        self._has_stored()
        if not envelope.told:
            envelope.told = True
            envelope.sender.refuse(envelope.number, store_failed(self._owner, str(error or MailboxFailed("cancelled"))))

    def _put(self, entry: OnLink, data: bytes) -> None:
        self._outgoing.put(entry, data)
        self._metrics.message_tx += 1
        self._metrics.message_tx_bytes += len(data)

    def _delete(self, ids: list[EntryId]) -> None:
        deleted = self._delivery.delete(self._owner, ids)
        deleted.add_done_callback(lambda _: self.feed.forget(ids))

    def _back_up(self, envelope: DirectEnvelope) -> None:
        self._storing += 1
        self._delivery.back_up(self._owner, envelope, max(0, envelope.expires_at_s - int(self._now_s())), self)

    def _has_stored(self) -> None:
        self._storing -= 1
        if not self._storing:
            self._nothing_storing.set()

    def _on_tick(self) -> None:
        """An envelope that has seen two ticks has been here for between half and all of the timeout."""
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

"""Storing of envelopes in mailboxes, and passing them on to the receivers that are connected."""

import asyncio
from collections.abc import Callable
from functools import partial

from relay.delivery.handover import DirectEnvelope, Handover
from relay.delivery.presence import Presence, connected_elsewhere
from relay.delivery.sessions import Session, Sessions
from relay.limits.senders import Via
from relay.mailboxes.base import ENTRIES_MAX, EntryId, Mailboxes, MailboxFull, Place, Receipt, StoredEnvelope, Then
from relay.mailboxes.presence_script import foreign_of
from relay.monitoring.metrics import Metrics
from relay.routing_rules import Refusal, mailbox_full, store_failed
from relay.store.batcher import settle
from rmb_peer.protocol.address import Address

PACED_DEPTH = ENTRIES_MAX // 2
"""Number of entries in a connected client's mailbox above which senders to that client are slowed down.

The value was chosen by estimate.
"""

PACE_S_MAX = 0.02
"""Maximum seconds per envelope by which a sender is slowed down when its receiver is lagging.

The delay grows as the receiver's mailbox fills, and reaches this value when the mailbox is full. That allows 50
envelopes per second, which nearly any client is expected to handle.
"""

SMALL_BYTES = 4096
"""Size in bytes below which an envelope may be exempt from its sender's storage quota.

The exemption applies only while the receiver is connected and all mailboxes together hold little data. Noticing that
the total has grown takes a few seconds. Envelopes this small cannot fill Redis in that time.
"""


def refusal_of_append(owner: Address, error: Exception) -> Refusal:
    """Return the rejection of an envelope that could not be appended to the owner's mailbox."""
    if isinstance(error, MailboxFull):
        return mailbox_full(owner, str(error), error.retry_after_s * 1000)
    return store_failed(owner, str(error))


class MailboxDelivery:
    """Stores envelopes in mailboxes, and schedules them for sending to connected sessions.

    It is the single entry point for storing them.

    Attributes:
        session: returns the session with exactly this address if it is connected to this process. It is kept as a bound
            method for speed, because it is called for every envelope.
        draining: whether the relay is shutting down. An envelope that would only wait in a mailbox is then not stored,
            if its sender can resend it through another relay.
        gone: the sessions that have disconnected since the shutdown began.
        payers: returns the sender quotas that an envelope counts against.
        notify: tells another process of an append for its session; see `Passing.notify`.
        absence_listeners: called with each session that is not connected, and may have mail.
    """

    def __init__(
        self,
        mailboxes: Mailboxes,
        sessions: Sessions,
        metrics: Metrics,
        *,
        entries_max: int = ENTRIES_MAX,
        presence: Presence,
        siblings: int = 0,
        payers: Callable[[bytes, Via | None], str],
        partner_of: Callable[[bytes], str | None] | None,
        crowded_bytes: int = 0,
        stalled: Callable[[], int],
    ) -> None:
        """Set up the storing of envelopes in mailboxes, and their delivery to connected sessions.

        Args:
            mailboxes: the mailbox store.
            sessions: the sessions connected to this process.
            metrics: the counters to update.
            entries_max: the maximum number of entries per mailbox.
            presence: locates sessions that are connected to other processes.
            siblings: the number of other processes that stop together with this one (`--processes`).
            payers: returns the names of the senders whose storage quotas an envelope counts against; see
                `Mailboxes.append`.
            partner_of: `Border.payer`, in a named network.
            crowded_bytes: the total size of all mailboxes at or above which small envelopes for connected sessions also
                count against quotas.
            stalled: returns the number of appends that wait for a hanging shard or a moving slot.
        """
        self._stalled = stalled
        self._crowded_bytes = crowded_bytes
        self._entries_max = entries_max
        self._paced_depth = entries_max * PACED_DEPTH // ENTRIES_MAX
        self._mailboxes = mailboxes
        self._sessions = sessions
        self._metrics = metrics
        self._presence = presence
        self._siblings = siblings
        self.payers = payers
        self.notify: Callable[[Address, Place], None] = lambda owner, place: None
        self.absence_listeners: list[Callable[[Address], None]] = []
        self.partner_of = partner_of
        self.session = sessions.get
        self.draining = False
        self.gone: set[Address] = set()
        self._in_flight: dict[Address, int] = {}
        """Number of in-flight appends per mailbox; mailboxes with none are omitted."""
        self._unstored = 0
        self._waits: dict[Address, dict[asyncio.Future[None], int]] = {}
        """The callers of `appended` for each mailbox, with the number of appends for which each still waits."""

    def connected(self, owner: Address) -> bool:
        """Return whether the client session with address `owner` is connected to this relay process."""
        return self._sessions.get(owner) is not None

    def on_absent(self, owner: Address) -> None:
        """Tell the listeners that the session is not connected, and may have mail."""
        for listener in self.absence_listeners:
            listener(owner)

    async def connected_anywhere(self, owner: Address) -> bool:
        """Return whether the session is connected to any process of this relay."""
        return self.connected(owner) or await connected_elsewhere(self._presence, owner)

    @property
    def stops_serving(self) -> bool:
        """Whether the whole relay is shutting down, so that no process will remain to deliver from the mailboxes."""
        return self.draining and self._presence.others <= self._siblings

    @property
    def has_room(self) -> bool:
        """Whether the buffer of pending mailbox writes has space, so that another envelope can be stored without
        waiting.
        """
        return self._mailboxes.has_room()

    async def room(self) -> None:
        """Wait while too many mailbox writes are pending (backpressure)."""
        await self._mailboxes.room()

    def under_way(self, owner: Address) -> int:
        """Return the number of in-flight appends to the owner's mailbox."""
        return self._in_flight.get(owner, 0) if self._in_flight else 0

    async def appended(self, owner: Address) -> None:
        """Wait until the appends to the owner's mailbox that are in flight now have finished."""
        if not (count := self.under_way(owner)):
            return
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waits = self._waits.setdefault(owner, {})
        waits[done] = count
        try:
            await done
        finally:
            del waits[done]
            if not waits:
                del self._waits[owner]

    def unstored(self) -> int:
        """Return the number of in-flight appends to all mailboxes, apart from the stalled ones."""
        return self._unstored - self._stalled()

    def appends_for(self, twin: int) -> bool:
        """Return whether an append to any mailbox of the twin is in flight."""
        return any(owner.twin == twin for owner in self._in_flight)

    def deliver(
        self, owner: Address, data: bytes, lifetime_s: int, via: Via | None = None
    ) -> "asyncio.Future[Receipt]":
        """Append an envelope to the owner's mailbox, and schedule it for sending if the owner is connected.

        Older envelopes for that owner that are held only in memory are appended first, to keep the order. `via` is the
        relay that forwarded the envelope, if any. See `Mailboxes.append` for the result.
        """
        future: asyncio.Future[Receipt] = asyncio.get_running_loop().create_future()
        self.deliver_then(owner, data, lifetime_s, partial(settle, future), via)
        return future

    def deliver_then(
        self, owner: Address, data: bytes, lifetime_s: int, then: Then, via: Via | str | None = None
    ) -> float:
        """Append an envelope to the owner's mailbox, and schedule it for sending if the owner is connected. Then call
        `then` with the result: a `Receipt` or an exception. For `via`, see `DirectEnvelope`.

        Returns:
            the seconds for which the sender should be throttled.
        """
        session = self._sessions.get(owner)
        if session is not None and session.handover is not None:
            session.handover.back_up_all()
        self._append(owner, data, lifetime_s, session, partial(self._on_appended, owner, data, then), via)
        return 0.0 if session is None else self.pace_s(session.depth)

    def back_up(self, owner: Address, envelope: DirectEnvelope, lifetime_s: int, handover: Handover) -> None:
        """Store an in-memory (direct) envelope in the owner's mailbox.

        Report the result to `handover`, the send queue of the owner's connection.
        """
        self._metrics.backed_up += 1
        then = partial(self._on_backed_up, owner, envelope, handover)
        self._append(owner, envelope.data, lifetime_s, self._sessions.get(owner), then, envelope.via)

    def delete(self, owner: Address, ids: list[EntryId]) -> "asyncio.Future[None]":
        """Delete entries from the owner's mailbox. Return a future for the completion of the deletion."""
        return self._mailboxes.delete(owner, ids)

    def pace_s(self, depth: int) -> float:
        """Return the seconds for which to slow down a sender that has just sent an envelope to a connected session.

        The delay grows with `depth`, the number of entries in its mailbox. This keeps a burst from filling the
        mailbox of a receiver that is still reading. If the receiver cannot keep up even then, its mailbox fills and
        senders get errors.
        """
        if depth <= self._paced_depth:
            return 0.0
        return PACE_S_MAX * (depth - self._paced_depth) / (self._entries_max - self._paced_depth)

    def _append(
        self, owner: Address, data: bytes, lifetime_s: int, session: Session | None, then: Then, via: Via | str | None
    ) -> None:
        self._in_flight[owner] = self._in_flight.get(owner, 0) + 1
        self._unstored += 1
        connected = session is not None  # the append script finds sessions of other processes
        is_free = connected and len(data) < SMALL_BYTES and self._metrics.stored.bytes < self._crowded_bytes
        if is_free and via is not None and self.partner_of is not None:
            is_free = self.partner_of(data) is None  # a partner never gets more than its share of a mailbox
        payers = "" if is_free else via if isinstance(via, str) else self.payers(data, via)
        self._mailboxes.put(owner, data, lifetime_s, then, connected=connected, payers=payers)

    def _on_appended(self, owner: Address, data: bytes, then: Then, appended: Receipt | Exception) -> None:
        self._finish_append(owner, data, appended)
        if not isinstance(appended, Exception):
            session = self._sessions.get(owner)
            if session is not None:
                session.depth = appended.depth
                session.feed.offer(StoredEnvelope(appended.id, data), foreign_of(appended, session.generation))
        then(appended)

    def _on_backed_up(
        self, owner: Address, envelope: DirectEnvelope, handover: Handover, receipt: Receipt | Exception
    ) -> None:
        self._finish_append(owner, envelope.data, receipt)
        if isinstance(receipt, Exception):
            handover.not_backed_up(envelope, receipt)
            return
        session = self._sessions.get(owner)
        if session is not None:
            session.depth = receipt.depth
            foreign = foreign_of(receipt, session.generation)
            if session.handover is handover:
                session.feed.has(receipt.id, foreign)
            elif not envelope.ended:
                session.feed.offer(StoredEnvelope(receipt.id, envelope.data), foreign)
        handover.backed_up(envelope, receipt.id)

    def _finish_append(self, owner: Address, data: bytes, appended: Receipt | Exception) -> None:
        self._unstored -= 1
        left = self._in_flight[owner] - 1
        if left:
            self._in_flight[owner] = left
        else:
            del self._in_flight[owner]
        if self._waits and (waits := self._waits.get(owner)):
            for done in waits:
                waits[done] -= 1
                if not waits[done] and not done.done():
                    done.set_result(None)
        if isinstance(appended, Exception):
            self._metrics.append_failures += 1
        else:
            self._metrics.message_rx += 1
            self._metrics.message_rx_bytes += len(data)
            if appended.elsewhere is not None and appended.untold:
                self.notify(owner, appended.elsewhere)
            elif appended.elsewhere is None and self._sessions.get(owner) is None:
                self.on_absent(owner)

"""The ordered stream of mailbox entries for one connected session: oldest first, each entry once.

A feed is in one of two modes.

*Backlog*: it reads pages from the mailbox, after the last known entry. Every feed starts in this mode.

*Live*: it has caught up with the mailbox, and receives each entry that this process appends together with its content,
so it reads nothing from Redis.

The feed goes live when a page reaches the end of the mailbox. An entry appended during that read may or may not be in
the page, so entries offered meanwhile are buffered, and those newer than the page are queued after it. When the queue
is full, the feed returns to backlog mode and leaves the rest in the mailbox, which bounds memory.

Ids that do not increase (the stream was deleted and the clock set back), or unexpected entries from another writer,
cause a *rewind*: the feed rereads from the start and skips the entries already dequeued.

Redis counts the appends of other processes. Each local append returns that count, and each remote append publishes it.
A higher count triggers a *look*: the feed returns to backlog mode and resumes after its newest known entry, with a read
that starts after the count arrived. So a local entry is never queued after a gap.
"""

from collections.abc import Awaitable, Callable, Iterable

from relay.delivery.sender_epochs import SenderEpochs
from relay.mailboxes.base import START, EntryId, Page, StoredEnvelope
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent

QUEUE_ENTRIES_MAX = 256
"""Maximum number of entries queued in memory for one session (spec rmb 6.10)."""

QUEUE_BYTES_MAX = 1024 * 1024
"""Maximum bytes of mailbox entries queued in memory for one session.

A larger entry is accepted if the queue is empty. The limit was chosen by estimate.
"""


class Feed:
    """An in-memory queue of the entries of a session's mailbox that are still to be sent to the client.

    One task consumes it with `take`; any callback may report a newly appended entry with `offer`.
    """

    knows_partners = True
    """False if the session is in a named network and has not announced that it can tell guests from own sites."""

    def __init__(
        self,
        read: Callable[[EntryId], Awaitable[Page]],
        *,
        entries_max: int = QUEUE_ENTRIES_MAX,
        bytes_max: int = QUEUE_BYTES_MAX,
        epochs: SenderEpochs | None = None,
    ) -> None:
        """Create the queue of mailbox entries to send to one client; it first reads the mailbox from the oldest entry.

        Args:
            read: returns the mailbox page after an id.
            entries_max: the maximum number of queued entries.
            bytes_max: the maximum size of the queue.
            epochs: the counter that numbers senders as they connect. Its value at each mailbox read shows which
                senders' stored envelopes that read has covered; see `SenderEpochs`.
        """
        self._epochs = epochs or SenderEpochs()
        self.verified = -1
        """The highest sender number (`SenderEpochs`) whose envelopes may bypass this mailbox.

        Senders are numbered as they connect. This is the number that was current when the last complete read of the
        mailbox began. That read found every envelope that these senders had stored through other relay processes. So
        their new envelopes can be delivered from memory without overtaking older ones.
        """
        self.inherited: EntryId = START
        """ID of the newest entry that the session's first pass through the mailbox has found."""
        self._is_first_pass = True
        self._foreign = 0
        """Highest known count of entries that other relay processes have appended to this mailbox."""
        self._again = False
        """Whether the mailbox must be read again, because entries may have been appended after the current read began.
        """
        self._read = read
        self._entries_max = entries_max
        self._bytes_max = bytes_max
        self._queue: list[StoredEnvelope] = []
        self._queued_bytes = 0
        self._live = False
        self._known: EntryId = START
        """ID of the newest mailbox entry seen so far, whether it is still queued here or was passed on for sending."""
        self._paged: EntryId = START
        """ID of the newest mailbox entry that was read from Redis.

        It prevents duplicates: a read can return a new entry before `offer` is called for that entry. So `offer`
        ignores ids up to this one. The value is reset to `START` once all the entries read have been offered.
        """
        self._before: EntryId = START
        """ID of the newest mailbox entry that was known before the last rewind (a reread from the start).

        An appended entry with an id up to this value is ambiguous. It may be an old entry that was delivered and
        deleted. Or it may be new, with a low id because the clock was set back. So `offer` triggers a mailbox read
        instead of queueing it.
        """
        self._aside: list[StoredEnvelope] | None = None
        """Entries that this process appended during a mailbox read, buffered until the read ends.

        `None` if no read is in flight or the buffer overflowed.
        """
        self._aside_bytes = 0
        self._taken: set[EntryId] = set()
        """IDs of entries that were passed on for sending to the client, but are not yet deleted from the mailbox."""
        self._skip: frozenset[EntryId] | None = None
        """IDs to skip when reading the mailbox, because the session already has these entries."""
        self._rewound = False
        self._changed = SingleWaiterEvent()

    @property
    def live(self) -> bool:
        """Whether the mailbox has been read to its end, so that no further Redis read is needed.

        New entries are then passed in through `offer` as this process appends them.
        """
        return self._live

    @property
    def drained(self) -> bool:
        """Whether nothing is left to send: the mailbox has been read to its end, and the in-memory queue is empty."""
        return self._live and not self._queue

    @property
    def queued(self) -> int:
        """The number of mailbox entries that wait in memory to be sent to the session."""
        return len(self._queue)

    @property
    def foreign(self) -> int:
        """The number of entries that other relay processes are known to have appended to this session's mailbox."""
        return self._foreign

    def withholds(self, data: bytes) -> bool:
        """Return whether the session may not get an envelope; see `ScreenedFeed`."""
        return False

    def poke(self, foreign: int) -> None:
        """Resume reading the mailbox if other relay processes have appended new entries.

        `foreign` is the total number of entries that they have appended since the session connected. Nothing happens
        unless this total has grown.
        """
        if foreign > self._foreign:
            self._foreign = foreign
            self.look()

    def look(self) -> None:
        """Schedule a Redis read for any mailbox entries that are newer than those seen so far."""
        self._again = True
        self._live = False
        self._changed.set()

    def offer(self, entry: StoredEnvelope, foreign: int = 0) -> None:
        """Queue a new mailbox entry for the client without reading it back from Redis, if possible.

        Call for each entry that this process appends to the mailbox, in append order.

        Args:
            entry: the appended entry.
            foreign: how many entries other processes appended between the start of the session and this entry.
        """
        if foreign > self._foreign:
            self._foreign = foreign
            if entry.id > self._known:  # otherwise a later page already included it and its predecessors
                self.look()
                return
        if entry.id <= self._known:
            if entry.id > self._paged:
                self.rewind()
            return
        if not self._live:
            self._put_aside(entry)
            return
        if entry.id <= self._before:
            self._live = False
            self._changed.set()
            return
        # Replies are ordered: every entry appended before the last page or rewind has been offered by now.
        self._paged = self._before = START
        if self._has_capacity(entry):
            self._enqueue(entry)
        else:
            self._live = False
        self._changed.set()

    def has(self, entry_id: EntryId, foreign: int = 0) -> None:
        """Prevent redelivery of an envelope that was sent from memory and is now in the mailbox as `entry_id`.

        Call in append order. `foreign` is the number of entries that other relay processes have appended since the
        session connected.
        """
        self._taken.add(entry_id)
        if foreign > self._foreign:
            self._foreign = foreign
            if entry_id > self._known:
                self.look()
        if not self._live:
            self._skip = frozenset({entry_id}).union(self._skip or ())
        elif entry_id > self._known:
            self._known = entry_id
            self._paged = START
        else:
            self.rewind()

    def rewind(self) -> None:
        """Empty the in-memory queue and reread the mailbox from its start, to find entries that were missed.

        Entries that `take` has already returned are skipped.
        """
        self._queue.clear()
        self._queued_bytes = 0
        self._live = False
        self._rewound = True
        self._before = max(self._before, self._known)
        self._known = self._paged = self.inherited = START
        self._skip = frozenset(self._taken)
        self._changed.set()

    async def take(self) -> list[StoredEnvelope]:
        """Wait for at least one entry, then dequeue and return all queued entries, oldest first.

        Raises:
            MailboxFailed: reading failed. The next call resumes at the same position.
        """
        while not self._queue:
            if self._live:
                self._changed.clear()
                await self._changed.wait()
            else:
                await self._read_page()
        entries, self._queue = self._queue, []
        self._queued_bytes = 0
        self._taken.update(entry.id for entry in entries)
        return entries

    def forget(self, ids: Iterable[EntryId]) -> None:
        """Stop tracking these entries as sent to the client, because they have been deleted from the mailbox."""
        self._taken.difference_update(ids)

    async def _read_page(self) -> None:
        self._aside = []
        self._aside_bytes = 0
        self._rewound = self._again = False
        verified = self._epochs.now
        page = await self._read(self._known)
        aside, self._aside = self._aside, None
        if self._rewound:  # during the read, so the page may start at the wrong position
            return
        skip = self._skip or ()
        for entry in page.entries:
            if entry.id not in skip:
                self._enqueue(entry)
        self._known = self._paged = page.last
        if self._is_first_pass:
            self.inherited = page.last
            self._is_first_pass = not page.complete
        if not page.complete or self._again:
            return
        self.verified = verified
        self._skip = None
        if aside is None:
            return
        self._live = True
        for entry in aside:
            self.offer(entry)

    def _put_aside(self, entry: StoredEnvelope) -> None:
        if self._aside is None:
            return  # no read is in flight: the next page will include the entry
        if len(self._aside) < self._entries_max and self._aside_bytes < self._bytes_max:
            self._aside.append(entry)
            self._aside_bytes += len(entry.data)
        else:
            self._aside = None

    def _has_capacity(self, entry: StoredEnvelope) -> bool:
        if not self._queue:
            return True
        return len(self._queue) < self._entries_max and self._queued_bytes + len(entry.data) <= self._bytes_max

    def _enqueue(self, entry: StoredEnvelope) -> None:
        self._queue.append(entry)
        self._queued_bytes += len(entry.data)
        self._known = entry.id

"""Interface of mailboxes: undelivered envelopes per session, oldest first (spec rmb 6.7).

A mailbox belongs to a session, connected or not. Entry ids increase in append order. Reading removes nothing: an entry
stays until it is deleted, or until the whole mailbox expires after all its entries have. Capacity is bounded; see
`retention`. An envelope that does not fit is rejected, or older entries of the same mailbox are evicted for it. Either
way, the sender of the lost envelope can be notified (spec rmb 10.5).

`redis_mailboxes` implements the interface, `expiring` filters out expired entries, and the tests have an in-memory one.
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple, Protocol

from relay.mailboxes.retention import RETAIN_COUNT
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.errors import LocalError

EntryId = tuple[int, int]
"""A Redis stream entry id as (milliseconds, sequence number); older ids compare lower."""

Limit = Literal[
    "count", "bytes", "twin_count", "twin_bytes", "mailboxes", "store", "share", "twin_share", "store_share"
]
"""The name of a storage limit that can reject a mailbox append; see `retention`.

A limit applies to one mailbox, to all mailboxes of a twin, to the whole relay, or to one sender's share of these.
"""

Why = Literal["expired", "age", "cap", "excluded", "removed", "reconnected"]
"""Reason for dropping an entry: its lifetime ended, it reached the maximum age, it was evicted for a newer one, its
sender is removed or suspended, its receiver is removed, or it was cut for its receiver's previous connection.
"""

OnDropped = Callable[[bytes], None]
"""Callback that receives a serialised envelope that was evicted for a newer one."""

OnFull = Callable[[Address, Limit], None]
"""Callback for an envelope that a full mailbox rejects. It receives the mailbox's owner and the exceeded limit."""

START: EntryId = (0, 0)
"""An entry id lower than that of any entry, for reading from the start."""

ENTRIES_MAX = RETAIN_COUNT
"""Default maximum number of entries per mailbox."""

LIFETIME_S = 3600
"""Minimum seconds for which a mailbox's Redis key is kept after an envelope was last added (spec rmb 6.7)."""

SLACK_S = 900
"""Seconds for which a mailbox's Redis key is kept after its entries have expired.

This gives the periodic cleanup time to find those entries and notify their senders.
"""

LOOK_THROUGH_S = 3600
"""Maximum seconds between two scans of a non-empty mailbox for expired entries.

The scan runs even if the mailbox's counters show that nothing has expired. Another program may have changed the
mailbox, or the process that was scanning it may have been killed.
"""


LIMITS: dict[Limit, tuple[str, int]] = {
    "count": ("mailbox is full: {} messages wait", 5),
    "bytes": ("mailbox is full: at most {} bytes may wait", 5),
    "twin_count": ("too much waits for this twin: at most {} messages over all its sessions", 30),
    "twin_bytes": ("too much waits for this twin: at most {} bytes over all its sessions", 30),
    "mailboxes": ("too much waits for this twin: at most {} of its sessions may have messages waiting", 60),
    "store": ("this relay is full: at most {} bytes may wait", 60),
    "share": ("sender quota exceeded: one sender may have {} % of a mailbox", 5),
    "twin_share": ("sender quota exceeded for this twin: one sender may have {} % of all its mailboxes", 30),
    "store_share": ("sender quota exceeded on this relay: one sender may have {} % of its storage", 60),
}
"""For each storage limit, the error text for the sender and the suggested retry delay in seconds.

The delays reflect how soon space is freed. An active receiver reads thousands of entries within 5 s. Expired entries
are removed within about a minute.
"""

APPEND_S_MAX = 20.0
"""Seconds for which the relay retries adding an envelope to a mailbox while Redis is unavailable.

This covers a restart of an embedded Redis server, which takes up to a second, or several if its disk is busy.
"""

PAGE_ENTRIES_MAX = 100
"""Maximum number of entries that one read from a mailbox returns (spec rmb 6.7)."""

PAGE_BYTES_MAX = 1024 * 1024
"""Soft size limit of one read from a mailbox: the read stops after the entry that reaches this many bytes."""


class MailboxFailed(LocalError):
    """Error for a failed mailbox operation. Its message contains no internal address and may be sent to requesters."""


class MailboxFull(MailboxFailed):
    """Error for an append that exceeds a storage limit.

    Attributes:
        limit: the exceeded limit.
        retry_after_s: the suggested retry delay.
    """

    def __init__(self, limit: Limit, value: int) -> None:
        """Build the error message from `limit`, the name of the exceeded storage limit, and its configured `value`."""
        text, self.retry_after_s = LIMITS[limit]
        super().__init__(f"{text.format(value)}; try again in {self.retry_after_s} s")
        self.limit = limit


class Place(NamedTuple):
    """The presence entry of a session that is connected to another relay process.

    Attributes:
        process: the name of that process.
        registration: the number of the session's connection there.
        foreign: how many entries other processes than that one have appended since the session connected.
    """

    process: str
    registration: int
    foreign: int


class Receipt(NamedTuple):
    """Result of successfully adding an envelope to a mailbox.

    Attributes:
        id: the id of the new entry.
        depth: the number of entries in the mailbox, including this one.
        foreign: `(connection id, count)` if the mailbox's owner is connected to this relay process, otherwise `None`.
            The count is how many entries other relay processes have added since the owner connected.
        elsewhere: where the owner is, if it is connected to another live process.
        untold: whether that process has yet to be notified of the entry.
    """

    id: EntryId
    depth: int
    foreign: tuple[int, int] | None = None
    elsewhere: Place | None = None
    untold: bool = False


class StoredEnvelope(NamedTuple):
    """A mailbox entry: its id and the serialised envelope."""

    id: EntryId
    data: bytes


@dataclass(frozen=True, slots=True)
class Page:
    """A page of consecutive mailbox entries, oldest first.

    Attributes:
        entries: at most `PAGE_ENTRIES_MAX`, and no more after `PAGE_BYTES_MAX` is reached.
        last: the id after which to read the next page.
        complete: whether the mailbox had no entry after `last` at the time of the read.
    """

    entries: list[StoredEnvelope]
    last: EntryId
    complete: bool


@dataclass(frozen=True, slots=True)
class StorageUsage:
    """The number and total size of stored envelopes."""

    count: int = 0
    bytes: int = 0


Then = Callable[[Receipt | Exception], None]
"""Callback that receives the result of a mailbox append: a `Receipt` with the new entry's id, or an exception."""


class Mailboxes(Protocol):
    """Interface to all mailboxes in one Redis. Calls may overlap; appends execute and complete in call order."""

    def append(
        self, owner: Address, data: bytes, lifetime_s: int, *, connected: bool = False, payers: str = ""
    ) -> "asyncio.Future[Receipt]":
        """Append an envelope to a mailbox. All appends of one event loop iteration are sent as one batch.

        Args:
            owner: the destination session.
            data: the serialised envelope.
            lifetime_s: the envelope's lifetime; the mailbox lives at least as long, up to the maximum retention age.
            connected: whether the session is connected. If so, or if it is connected to another live process, only the
                mailbox and total limits apply, so that untrusted senders cannot block it by filling the other mailboxes
                of its twin.
            payers: space-separated names of the senders that are charged for the stored envelope. Each has a storage
                quota per mailbox, per destination twin and in total. A name that starts with `r` has twice the quota.
                If empty, no quota applies.

        Returns:
            a future for the new entry's `Receipt`. On failure it raises `MailboxFailed`, usually `MailboxFull`.
        """
        ...

    def put(
        self, owner: Address, data: bytes, lifetime_s: int, then: Then, *, connected: bool = False, payers: str = ""
    ) -> None:
        """Append an envelope to a mailbox, and report the result to a callback, which is much cheaper than a future.

        Args:
            owner, data, lifetime_s, connected, payers: see `append`.
            then: called later, once, with a `Receipt` (the new entry's id) or an exception; callbacks run in append
                order.
        """
        ...

    def has_room(self) -> bool:
        """Return whether the buffer of pending mailbox writes has space, so that `room` would return at once."""
        ...

    async def room(self) -> None:
        """Wait while too many appends are pending in memory (backpressure). Call before reading from a client."""
        ...

    async def read(self, owner: Address, after: EntryId) -> Page:
        """Return a page of the oldest entries with ids above `after`.

        Raises:
            MailboxFailed: Redis is unavailable.
        """
        ...

    def delete(self, owner: Address, ids: Sequence[EntryId]) -> "asyncio.Future[None]":
        """Delete the entries `ids` from the mailbox of `owner`, retrying while Redis is unavailable.

        The returned future completes when they are deleted, and fails if this mailbox store is closed first.
        """
        ...

    async def remove(self, owner: Address, ids: Sequence[EntryId]) -> list[EntryId]:
        """Delete entries in a single attempt, and return the ids of those that existed.

        Raises:
            MailboxFailed: Redis is unavailable; the entries may or may not have been deleted.
        """
        ...

    async def ping(self) -> None:
        """Check that Redis responds.

        Raises:
            MailboxFailed: Redis is unavailable.
        """
        ...

    async def close(self) -> None:
        """Finish in-flight operations, if Redis responds, and shut down. Idempotent."""
        ...

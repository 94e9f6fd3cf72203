"""The contract of mailboxes: undelivered envelopes per session, oldest first (spec rmb 6.7).

A mailbox belongs to a session, connected or not. Entries have ids that grow in the order of appending. Reading removes
nothing: an entry goes when it is deleted, or with the whole mailbox after all of them have expired. How much is kept is
bounded, see `retention`. What does not fit is refused, or older entries of the same mailbox are dropped for it; either
way the sender of the one that is lost can be told (spec rmb 10.5).

`redis_mailboxes` implements it, `expiring` leaves out what has expired, and the tests have a version in memory.
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple, Protocol

from relay.mailboxes.retention import RETAIN_AGE_S, RETAIN_COUNT
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.errors import LocalError
from rmb_peer.runtime.former_names import keep_former_names

keep_former_names(__name__)

EntryId = tuple[int, int]
"""Milliseconds and a counter, as Redis numbers stream entries; tuples compare in order of age."""

Limit = Literal[
    "count", "bytes", "twin_count", "twin_bytes", "mailboxes", "store", "share", "twin_share", "store_share"
]
"""The limit of `retention` that an append exceeds: of its mailbox, its twin, the store, or its sender."""

Why = Literal["expired", "age", "cap"]
"""Why an entry was dropped: its lifetime is over, it has waited too long, or it made room for another one."""

OnDropped = Callable[[bytes], None]
"""Told of an entry that was dropped for a newer one."""

OnFull = Callable[[Address, Limit], None]
"""Told of an envelope that did not fit, and of the limit."""

START: EntryId = (0, 0)
"""Before every entry."""

ENTRIES_MAX = RETAIN_COUNT
"""Entries of one mailbox, unless the operator decides otherwise."""

LIFETIME_S = 3600
"""A mailbox goes this long after the last append at the earliest (spec rmb 6.7)."""

SLACK_S = 900
"""How much longer than its entries a mailbox lives, so that the janitor finds them and tells their senders."""

LOOK_THROUGH_S = 3600
"""A mailbox that is not empty is read again after this time, whatever its counters say: other programs may have changed
it, or the process that wanted to read it was killed."""

LIFETIME_S_MAX = RETAIN_AGE_S
"""No envelope waits longer, unless the operator decides otherwise."""

LIMITS: dict[Limit, tuple[str, int]] = {
    "count": ("mailbox is full: {} messages wait", 5),
    "bytes": ("mailbox is full: at most {} bytes may wait", 5),
    "twin_count": ("too much waits for this twin: at most {} messages over all its sessions", 30),
    "twin_bytes": ("too much waits for this twin: at most {} bytes over all its sessions", 30),
    "mailboxes": ("too much waits for this twin: at most {} of its sessions may have messages waiting", 60),
    "store": ("this relay is full: at most {} bytes may wait", 60),
    "share": ("too much of yours waits there: one sender may have {} % of a mailbox", 5),
    "twin_share": ("too much of yours waits for this twin: one sender may have {} % over all its sessions", 30),
    "store_share": ("too much of yours waits on this relay: one sender may have {} % of its room", 60),
}
"""For each limit the text for the sender, and the seconds until another try may help: a client that reads at all takes
thousands within 5 s, and expired messages go within a minute or so."""

APPEND_S_MAX = 20.0
"""How long an append is tried while the store does not answer: an embedded server is back within a second, one whose
disk is busy within several."""

PAGE_ENTRIES_MAX = 100
"""Entries read at once (spec rmb 6.7)."""

PAGE_BYTES_MAX = 1024 * 1024
"""A page ends with the entry that reaches this size."""


class MailboxFailed(LocalError):
    """The store did not do it. The text is fit for a remote requester: it names no address of ours."""


class MailboxFull(MailboxFailed):
    """There is no room.

    Attributes:
        limit: which one was met.
        retry_after_s: when another try may help.
    """

    def __init__(self, limit: Limit, value: int) -> None:
        """Say which limit was met, and how much it allows."""
        text, self.retry_after_s = LIMITS[limit]
        super().__init__(f"{text.format(value)}; try again in {self.retry_after_s} s")
        self.limit = limit


class Receipt(NamedTuple):
    """An envelope is stored.

    Attributes:
        id: of its entry.
        depth: entries in the mailbox, this one included.
        foreign: when the session is connected to this process: the number of its registration, and how many entries
            other processes have appended since.
    """

    id: EntryId
    depth: int
    foreign: tuple[int, int] | None = None


class StoredEnvelope(NamedTuple):
    """One envelope in a mailbox."""

    id: EntryId
    data: bytes


@dataclass(frozen=True, slots=True)
class Page:
    """Some entries of a mailbox, oldest first.

    Attributes:
        entries: at most `PAGE_ENTRIES_MAX`, and no more after `PAGE_BYTES_MAX` is reached.
        last: where to continue.
        complete: there was nothing after `last` at that moment.
    """

    entries: list[StoredEnvelope]
    last: EntryId
    complete: bool


@dataclass(frozen=True, slots=True)
class StorageUsage:
    """How much is stored."""

    count: int = 0
    bytes: int = 0


Then = Callable[[Receipt | Exception], None]
"""Told how an append ended."""


class Mailboxes(Protocol):
    """All mailboxes of one store. Calls may overlap; appends take effect, and are answered, in their order."""

    def append(
        self, owner: Address, data: bytes, lifetime_s: int, *, connected: bool = False, payers: str = ""
    ) -> "asyncio.Future[Receipt]":
        """Put an envelope into a mailbox. All appends of one turn of the event loop travel together.

        Args:
            owner: the session it is for.
            data: the serialised envelope.
            lifetime_s: how long the envelope lives; the mailbox lives at least as long, up to the longest time that
                anything is kept.
            connected: whether the session takes what it is sent. Then only the limits of its own mailbox and of the
                store count: strangers who fill the other mailboxes of its twin must not cut it off.
            payers: names, with blanks between them, of those who count as its sender: each may have a share of a
                mailbox, of all of its twin, and of the store; a name with `r` in front has two. With none, it is in
                nobody's share.

        Returns:
            a future, which fails with `MailboxFailed`, above all `MailboxFull`.
        """
        ...

    def put(
        self, owner: Address, data: bytes, lifetime_s: int, then: Then, *, connected: bool = False, payers: str = ""
    ) -> None:
        """`append` without a future, which costs more than all else here.

        Args:
            owner, data, lifetime_s, connected, payers: as above.
            then: told later and once how it ended, in the order of the appends.
        """
        ...

    def has_room(self) -> bool:
        """Whether `room` would not wait."""
        ...

    async def room(self) -> None:
        """Wait while more is being appended than may be held in memory; to be called before reading from a client."""
        ...

    async def read(self, owner: Address, after: EntryId) -> Page:
        """The oldest entries after `after`.

        Raises:
            MailboxFailed: the store does not answer.
        """
        ...

    def delete(self, owner: Address, ids: Sequence[EntryId]) -> "asyncio.Future[None]":
        """Remove entries. This is tried until it succeeds; the future fails only when the store is closed first."""
        ...

    async def remove(self, owner: Address, ids: Sequence[EntryId]) -> list[EntryId]:
        """Remove entries with a single try; returns those that were there.

        Raises:
            MailboxFailed: the store does not answer; they may be there or not.
        """
        ...

    async def ping(self) -> None:
        """Ask the store for a sign of life.

        Raises:
            MailboxFailed: there is none.
        """
        ...

    async def close(self) -> None:
        """Finish what is in flight, as far as the store answers, and end. Closing twice is harmless."""
        ...

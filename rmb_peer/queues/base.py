"""The contract of the queues between gateway and local programs.

A call returns when it has taken effect, however long the store is away; repeating it after a lost connection is safe.
`tests/contracts` checks the promises of each method. Types that are made for every message are tuples: a frozen
dataclass takes four times as long to make.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Literal, NamedTuple, Protocol

MessageKind = Literal["request", "response"]
LetterKind = Literal["request", "response", "received", "record"]


class TakenItem(NamedTuple):
    """One item moved from an input list into the outbox.

    Attributes:
        entry: its id there; never used twice, the same after a restart. kind: which list it came from. raw: what the
        program pushed. found_since_s: for an entry that an earlier run left in the outbox, when it was taken (Unix
        seconds of the store),
            because its lifetime began then; `None` for an item that was just taken.
        remembered: whether an earlier run got as far as `remember` with it.
    """

    entry: str
    kind: MessageKind
    raw: bytes
    found_since_s: int | None = None
    remembered: bool = False


class PendingRequest(NamedTuple):
    """A request that waits for answers.

    Attributes:
        uid: of the request on the wire.
        reference: the client's own `ref`.
        reply_to: the client's `ret` list.
        ttl_s: its lifetime in seconds.
        destinations: twins that were asked, as often as they were asked; empty when not known.
        deadline_s: Unix second at which those that are silent become errors; 0 in what `recall` returns.
        entry: outbox id it was made from; empty in what `recall` returns.
    """

    uid: str
    reference: str | None
    reply_to: str
    ttl_s: int
    destinations: tuple[int, ...]
    deadline_s: int = 0
    entry: str = ""


@dataclass(frozen=True, slots=True)
class Damaged:
    """Stands for a `PendingRequest` whose record is damaged.

    Attributes:
        record: what is stored.
    """

    record: bytes


@dataclass(frozen=True, slots=True)
class Overdue:
    """A request whose deadline has passed.

    Attributes:
        uid: of the request.
        waiting: its record.
        silent: twins that have not ended, as often as they were asked.
    """

    uid: str
    waiting: PendingRequest | Damaged
    silent: tuple[int, ...]


class RequestEnding(NamedTuple):
    """How a delivery ends one destination of a request.

    Each destination ends once: by its own answers, or by one error of ours, whichever the store gets first.

    Attributes:
        uid: of the request.
        twin: the destination.
        alone: whether it is the only one.
        ours: whether this is an error of ours, or means the same as one, and no answer.
        kept_s: how long further answers are accepted after all have ended.
    """

    uid: str
    twin: int
    alone: bool
    ours: bool
    kept_s: int

    @classmethod
    def of(cls, waiting: PendingRequest, twin: int, *, ours: bool, kept_s: int | None = None) -> "RequestEnding":
        """The ending of `twin`'s part in a request."""
        alone = len(waiting.destinations) <= 1
        return cls(waiting.uid, twin, alone, ours, waiting.ttl_s if kept_s is None else kept_s)


class Delivery(NamedTuple):
    """A value for a list of a local program.

    Attributes:
        list_name: Redis list.
        value: JSON.
        marks: names that detect a repeat, two at most; if one is set already, the value is not pushed.
        ttl_s: how long the marks are kept; those of an answer only as long as its request can take answers.
        ending: the destination that ends with it, if one does.
        sender: the twin in whose share it waits, as long as `ttl_s`; 0 for nobody's.
        stays: whether it waits until it is taken instead, as answers do.
    """

    list_name: str
    value: bytes
    marks: tuple[str, ...]
    ttl_s: int
    ending: RequestEnding | None = None
    sender: int = 0
    stays: bool = False


class DeliveryResult(Enum):
    """How a delivery ended."""

    DELIVERED = "delivered"
    REPEATED = "repeated"
    FULL = "full"
    SHARE_USED = "share used"
    """The sending twin has its share of what may wait for services."""
    NO_ROOM = "no room"
    """All senders together have as much waiting as may wait."""
    LATE = "late"
    """An answer from a destination that had ended with an error."""
    GONE = "gone"
    """The program no longer waits (`keys.CALLER_GONE`)."""
    FAILED = "failed"
    """The store refuses, for example because the key is no list."""


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """Something that could not be delivered.

    Attributes:
        kind: "request" or "response" as taken here, "received" from a relay, "record" of our own that is damaged.
        raw: the bytes as they came.
        reason: one sentence for people.
        uid: of the message, where it is known.
        list_name: the list that could not take `raw`, where that is what went wrong.
    """

    kind: LetterKind
    raw: bytes
    reason: str
    uid: str = ""
    list_name: str = ""


@dataclass(frozen=True, slots=True)
class JournalLimits:
    """How much of the journal is kept.

    Attributes:
        bytes_max: of packed chunks, roughly; 0 keeps no journal.
        age_s_max: seconds.
    """

    bytes_max: int
    age_s_max: int


class JournalFailed(Exception):
    """The store did not take a chunk of the journal."""


class LocalQueues(Protocol):
    """Input lists, outbox, records of pending requests, service and `ret` lists, dead letters."""

    async def take(self, count_max: int) -> list[TakenItem]:
        """Move items from the two input lists into the outbox, oldest first, in turns between the lists.

        Waits until there is at least one. Entries that an earlier run left in the outbox come first. One caller at a
        time.
        """
        ...

    async def settle(self, entries: Sequence[str]) -> None:
        """Remove outbox entries that have safely left."""
        ...

    async def bury(self, letters: Sequence[DeadLetter]) -> None:
        """Keep dead letters, up to `keys.DEAD_ENTRIES_MAX`; then the oldest go."""
        ...

    async def remember(self, waiting: Sequence[PendingRequest]) -> None:
        """Store who waits for which uid, and until when, in the order of the outbox; atomic."""
        ...

    async def still_open(self, waiting: Sequence[PendingRequest]) -> list[frozenset[int]]:
        """The destinations that have not ended, for each request that an earlier run remembered."""
        ...

    async def overdue(self, now_s: float, count_max: int) -> list[Overdue]:
        """Requests whose deadline has passed, up to a number, oldest first. They stay until their endings are
        delivered."""
        ...

    async def due_after(self, at_s: float, count_max: int) -> list[Overdue]:
        """Requests whose deadline is later than `at_s`, the earliest first; none if the store cannot tell."""
        return []

    async def forget(self, uids: Sequence[str]) -> None:
        """Remove all records of these requests."""
        ...

    async def recall(self, uids: Sequence[str]) -> list[PendingRequest | Damaged | None]:
        """Who waits for each uid; `None` for a uid that has no record."""
        ...

    async def deliver(self, deliveries: Sequence[Delivery]) -> list[DeliveryResult]:
        """Push each value at the head of its list and set its marks, atomically for each, in this order.

        Nothing is pushed, and no mark set, when one of the marks is set already, the list is full, the sender may have
        nothing more waiting, or the push fails. A service's list lives as long as the youngest request in it.

        With an `ending` of ours: the destination ends even if the push fails, and nothing is pushed if it had ended
        before. With an answer's: nothing is pushed if an error of ours came first.
        """
        ...

    async def conclude(
        self, errors: Sequence[Delivery], letters: Sequence[DeadLetter], entries: Sequence[str]
    ) -> list[DeliveryResult]:
        """`deliver`, `bury` and `settle` in one atomic step, so no entry is removed before its sender is told.

        An error that its list cannot take becomes a dead letter.
        """
        ...

    async def announced(self, commands: Sequence[str]) -> list[bool]:
        """Whether a service announced each command."""
        ...

    async def uid_key(self) -> bytes:
        """32 random bytes, made once for this store."""
        ...

    async def announce(self, status: dict[str, str]) -> None:
        """Publish the identity of this gateway, for commands that read only the store."""
        ...

    async def publish(self, live: bytes) -> None:
        """Publish the current state of the gateway, in place of the earlier one."""
        ...

    async def append_journal(self, chunk: bytes, limits: JournalLimits, now_s: float) -> None:
        """Add a packed chunk to the journal, and trim the journal to its limits. One attempt.

        Raises:
            JournalFailed: the store did not take it.
        """
        ...

    async def keep_own_record(self, record: bytes) -> None:
        """Store our record of the registry; its form is up to the caller."""
        ...

    async def own_record(self) -> bytes | None:
        """The record that was stored last; `None` when there is none."""
        ...

    async def close(self) -> None:
        """Release connections."""
        ...

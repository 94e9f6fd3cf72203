"""Log entry types. Treat them as immutable; frozen dataclasses would take four times as long to construct."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple, TypeAlias

MESSAGE_OVERHEAD_BYTES = 48
SUBMISSION_OVERHEAD_BYTES = 320
"""Approximate memory overhead of one `Submission` object.

It is added to the payload size, so that byte limits also apply to empty messages.
"""


@dataclass(slots=True, unsafe_hash=True)
class Submission:
    """Consecutive messages of one client, sent and deduplicated as a unit to keep the cost per message low.

    Attributes:
        client: the client's self-chosen random id.
        seq: the sequence number of the first message; each client counts from 1.
        data: the messages; at least one.
        origin: the member that received the messages from the client.
        last: the sequence number of the last message.
        size_bytes: the size that counts against limits.
    """

    client: bytes
    seq: int
    data: tuple[bytes, ...]
    origin: str
    last: int = field(init=False, repr=False, compare=False)
    size_bytes: int = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        count = len(self.data)
        self.last = self.seq + count - 1
        self.size_bytes = sum(map(len, self.data)) + MESSAGE_OVERHEAD_BYTES * count + SUBMISSION_OVERHEAD_BYTES

    def from_seq(self, seq: int) -> "Submission | None":
        """Return this batch from the sequence number `seq` on, or None if `seq` is not in the batch."""
        if seq == self.seq:
            return self
        if not self.seq < seq <= self.last:
            return None
        return Submission(self.client, seq, self.data[seq - self.seq :], self.origin)


@dataclass(slots=True, unsafe_hash=True)
class Batch:
    """A log entry that holds a sequence of client messages.

    Its timestamp comes from the leader's clock, and is informational only.

    Attributes:
        encoded: the serialised entry, cached because the same bytes are written to disk and sent to every member.
    """

    messages: tuple[Submission, ...]
    time_ms: int
    encoded: bytes = field(default=b"", repr=False, compare=False)
    size_bytes: int = field(default=0, repr=False, compare=False)

    def __post_init__(self) -> None:
        for submission in self.messages:
            self.size_bytes += submission.size_bytes


class Configuration(NamedTuple):
    """A log entry that sets which members vote on all following entries.

    Attributes:
        voters: member ids in ascending order.
        invited: names of members that become voters as soon as they have caught up.
        recovers: the entry was written by disaster recovery, not by consensus, and starts a new cluster.
        removed: names that may neither read nor write. None until the first removal.
    """

    voters: tuple[str, ...]
    invited: tuple[str, ...] = ()
    recovers: bool = False
    removed: tuple[str, ...] | None = None

    def voter_names(self) -> set[str]:
        """Return the voters' names, without their storage ids."""
        return set(map(name_of, self.voters))

    def removing(self, names: Iterable[str]) -> "Configuration":
        """Return a copy whose removed members are exactly those of `names` that are not voters."""
        removed = set(names) - self.voter_names()
        return self._replace(invited=tuple(sorted(set(self.invited) - removed)), removed=tuple(sorted(removed)))

    def after(self, previous: "Configuration | None") -> "Configuration":
        """Return the configuration that is in effect when this entry follows `previous`.

        An entry without a list of removed members keeps the previous list, and adds the voters that it drops.
        """
        if self.removed is not None or previous is None or previous.removed is None:
            return self
        return self.removing({*previous.removed, *(() if self.recovers else previous.voter_names())})


class Nothing(NamedTuple):
    """A no-op log entry, with which a new leader fills a hole in the log."""


Entry: TypeAlias = Batch | Configuration | Nothing


def size_bytes(entry: Entry) -> int:
    """Return the size of the client messages in a log entry, including their memory overhead; 0 for entries without
    messages, such as no-ops and changes of the voters.
    """
    return entry.size_bytes if type(entry) is Batch else 0


def member_id(name: str, storage: str) -> str:
    """Return a member id, made of the member's name and the random id of its data directory.

    A member that has lost its disk gets a new id, so its old votes do not count and it never reuses a ballot (R9).
    """
    return f"{name}#{storage}"


def name_of(member: str) -> str:
    """Return a member's name from its id, which has the form `<name>#<random id of its data directory>`."""
    return member.rpartition("#")[0] or member

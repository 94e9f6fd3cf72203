"""What a slot of the log can hold. Nobody changes these; frozen classes would take four times as long to make."""

from dataclasses import dataclass, field
from typing import NamedTuple, TypeAlias

MESSAGE_OVERHEAD_BYTES = 48
SUBMISSION_OVERHEAD_BYTES = 320
"""What the objects take in memory, roughly: limits in bytes must hold for empty messages, too."""


@dataclass(slots=True, unsafe_hash=True)
class Submission:
    """Consecutive messages of one client. They travel and are judged together, so that each costs next to nothing.

    Attributes:
        client: random bytes that the client has chosen for itself.
        seq: of the first message; the client counts 1, 2, 3 …
        data: the messages, one at least.
        origin: the member that took them from the client.
        last: the `seq` of the last message.
        size_bytes: what counts against limits.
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
        """The messages from this one on; None if it is not among them."""
        if seq == self.seq:
            return self
        if not self.seq < seq <= self.last:
            return None
        return Submission(self.client, seq, self.data[seq - self.seq :], self.origin)


@dataclass(slots=True, unsafe_hash=True)
class Batch:
    """Messages in their order, and the leader's clock, which informs and decides nothing.

    Attributes:
        encoded: the codec's: it keeps the bytes of this entry here, which go to the journal and to every member.
    """

    messages: tuple[Submission, ...]
    time_ms: int
    encoded: bytes = field(default=b"", repr=False, compare=False)
    size_bytes: int = field(default=0, repr=False, compare=False)

    def __post_init__(self) -> None:
        for submission in self.messages:
            self.size_bytes += submission.size_bytes


class Configuration(NamedTuple):
    """Who decides from the next slot on.

    Attributes:
        voters: in ascending order.
        invited: names of members that become voters as soon as they have caught up.
        recovers: not chosen, but written by an operator: it founds a new cluster on what an old one has left.
    """

    voters: tuple[str, ...]
    invited: tuple[str, ...] = ()
    recovers: bool = False


class Nothing(NamedTuple):
    """Fills a slot that a leader found empty below one that is not."""


Entry: TypeAlias = Batch | Configuration | Nothing


def size_bytes(entry: Entry) -> int:
    """How much the messages of an entry hold."""
    return entry.size_bytes if type(entry) is Batch else 0


def member_id(name: str, storage: str) -> str:
    """The identity of a member: its name, and the random id of its data folder.

    A member that has lost its disk is another one: nobody counts its old votes, and it uses no ballot again (R9).
    """
    return f"{name}#{storage}"


def name_of(member: str) -> str:
    """The name that people have given to a member."""
    return member.rpartition("#")[0] or member

"""What goes into a member and what comes out, as immutable values, and the records of its journal."""

from typing import NamedTuple, TypeAlias

from rmb_peer.px.core.ballot import Ballot
from rmb_peer.px.core.entries import Entry, Submission
from rmb_peer.px.core.messages import Message, Report
from rmb_peer.px.core.state import Snapshot

# --- records of the journal -------------------------------------------------------------------------------------------


class Promised(NamedTuple):
    """The highest ballot that was promised."""

    ballot: Ballot


class Stored(NamedTuple):
    """An accepted entry, or a chosen one with the ballot `FINAL`. Replaces what the slot held before."""

    slot: int
    ballot: Ballot
    entry: Entry


class Marked(NamedTuple):
    """Everything up to this slot is chosen, and stands in the journal before this record."""

    slot: int


class Checkpoint(NamedTuple):
    """Everything that a start needs of the records before this one: they may go as soon as it is durable.

    Attributes:
        snapshot: what is chosen.
        promised: the highest ballot that was promised.
        accepted: what was accepted above the snapshot.
        installed: the snapshot came from elsewhere, and later records make no sense without it. Any other checkpoint
            only repeats the journal: it may be written at leisure, or never.
    """

    snapshot: Snapshot
    promised: Ballot
    accepted: tuple[Report, ...]
    installed: bool = False


Record: TypeAlias = Promised | Stored | Marked | Checkpoint

# --- in ---------------------------------------------------------------------------------------------------------------


class Received(NamedTuple):
    """A message came; the driver knows for certain that it is from `member`."""

    member: str
    message: Message


class Synced(NamedTuple):
    """Every write up to the one with this token is durable."""

    token: int


class Linked(NamedTuple):
    """A member can be reached. A `reader` does not want to vote."""

    member: str
    reader: bool = False


class LeftOut(NamedTuple):
    """The cluster is founded without the member of this name."""

    name: str


class Compact(NamedTuple):
    """The journal has grown enough for a `Checkpoint`."""


class DiskFull(NamedTuple):
    """Whether the disk has room for promises only."""

    full: bool


class Unlinked(NamedTuple):
    """A member cannot be reached any more."""

    member: str


class Submitted(NamedTuple):
    """Local clients want their next messages in the order. They may ask again with the same `seq`, at any member."""

    messages: tuple[Submission, ...]


class Read(NamedTuple):
    """A local reader wants to see everything that was confirmed before this moment."""

    query: int


class Change(NamedTuple):
    """An operator wants these voters from now on. It may be lost on the way to the leader: look, and ask again."""

    voters: tuple[str, ...]


class Stopping(NamedTuple):
    """This member is about to stop and gives the lead away."""


class Verify(NamedTuple):
    """Check the journal against the other voters before voting (R11). `strict`: it is suspected to be a copy."""

    strict: bool


Event: TypeAlias = (
    Verify | Received | Synced | Linked | Unlinked | LeftOut | Compact | DiskFull | Submitted | Read | Change | Stopping
)

# --- out --------------------------------------------------------------------------------------------------------------


class Write(NamedTuple):
    """Append records to the journal, in this order, and report `Synced(token)` when they are durable."""

    records: tuple[Record, ...]
    token: int


class Send(NamedTuple):
    """Send a message as soon as the write with the token `after` is durable; at once if it is 0."""

    member: str
    message: Message
    after: int = 0


class Deliver(NamedTuple):
    """Hand out agreed messages. They have the numbers `first` to `last`, and the leader's time."""

    first: int
    last: int
    messages: tuple[Submission, ...]
    time_ms: int


class Load(NamedTuple):
    """The state is this one now; the messages up to its number that were not handed out never will be."""

    snapshot: Snapshot


class Agreed(NamedTuple):
    """Each message has its number. 0: it is in the order, so long ago that its number is forgotten."""

    submission: Submission
    numbers: tuple[int, ...]


class Busy(NamedTuple):
    """Too much waits here; the messages were not taken."""

    submission: Submission


class Gap(NamedTuple):
    """Messages cannot be taken before the client's message `expected`. 1: the client is not known (any more)."""

    submission: Submission
    expected: int


class AnswerRead(NamedTuple):
    """The reader sees everything if it looks at the messages up to this number, or later."""

    query: int
    number: int


class Fetch(NamedTuple):
    """Send a member `Chosen` from the journal, from the slot `first` on; if that is gone, the next `Snapshot`."""

    member: str
    first: int


class Diverged(NamedTuple):
    """Another member has handed out something else up to this number: the disk or the memory of one is faulty."""

    member: str
    number: int


class Rejected(NamedTuple):
    """A message of this kind from another member was not handled."""

    member: str
    kind: str
    reason: str


class RolledBack(NamedTuple):
    """This voter has seen a vote of ours that the journal lacks. We abstain until `Verified`."""

    witness: str


class Verified(NamedTuple):
    """A suspect journal is complete again, as soon as the writes so far are durable."""


Action: TypeAlias = (
    RolledBack
    | Verified
    | Write
    | Send
    | Deliver
    | Load
    | Agreed
    | Busy
    | Gap
    | AnswerRead
    | Fetch
    | Diverged
    | Rejected
)

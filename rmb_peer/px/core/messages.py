"""The protocol messages between members. Any of them may be reordered, lost or duplicated."""

from typing import NamedTuple, TypeAlias

from rmb_peer.px.core.ballot import NO_BALLOT, Ballot
from rmb_peer.px.core.entries import Entry, Submission
from rmb_peer.px.core.state import Snapshot


class Prepare(NamedTuple):
    """Paxos phase 1a: a would-be leader asks the receiver to promise that it will reject ballots below `ballot`."""

    ballot: Ballot


class Report(NamedTuple):
    """A log entry that a member has voted for, with its slot and ballot, as told to a new leader in Paxos phase 1."""

    slot: int
    ballot: Ballot
    entry: Entry


class Promise(NamedTuple):
    """Paxos phase 1b: the sender's promise to reject all ballots below `ballot` (DESIGN.md, R1).

    Attributes:
        ballot: the ballot of the `Prepare`.
        mark: the sender's commit index; slots up to it are not reported (R8).
        accepted: the entries that the sender has accepted above its commit index.
    """

    ballot: Ballot
    mark: int
    accepted: tuple[Report, ...]


class Refuse(NamedTuple):
    """Rejection of a ballot, because the sender has promised the higher ballot `promised`."""

    promised: Ballot


class Accept(NamedTuple):
    """Paxos phase 2a: a request to accept entries in consecutive slots.

    Attributes:
        ballot: the leader's ballot.
        first: the slot of the first entry.
        entries: the proposed entries.
        mark: the leader's commit index.
    """

    ballot: Ballot
    first: int
    entries: tuple[Entry, ...]
    mark: int


class Accepted(NamedTuple):
    """Paxos phase 2b: the sender's vote for the entries in the slots `first` to `last`.

    The leader of `ballot` proposed those entries, and the sender has stored them on its disk (DESIGN.md, R2).
    """

    ballot: Ballot
    first: int
    last: int


class Decided(NamedTuple):
    """The leader's notification that all log slots up to `mark` are committed; `ballot` is its term (DESIGN.md, R5)."""

    ballot: Ballot
    mark: int


class Want(NamedTuple):
    """Catch-up request for the committed entries from slot `first` on."""

    first: int


class Chosen(NamedTuple):
    """Catch-up response: committed entries of consecutive slots, starting at `first`."""

    first: int
    entries: tuple[Entry, ...]


class Beat(NamedTuple):
    """Heartbeat request from one member to another, which responds with `Beaten`.

    `recall` is a non-zero request id if the sender is checking whether its journal on disk is an old copy that lacks
    votes. The receiver then also sends its Paxos state, in a `Recalled` message with that id.
    """

    round: int
    recall: int = 0


class Beaten(NamedTuple):
    """The response to a heartbeat (`Beat`), with the sender's leader-election state and its position in the log.

    Attributes:
        round: the sequence number of the heartbeat that this responds to.
        candidate: the ballot with which the sender leads or would lead.
        able: whether a quorum responded to the sender's last heartbeat, and the sender is eligible to lead.
        mark: the sender's commit index.
        number: the number of the last message that the sender delivered.
        digest: the cumulative hash of all messages up to that message.
        time_ms: the sender's wall clock.
        seen_ballot: the highest ballot that the sender has seen the receiver promise.
        seen_slot: the highest slot that the sender has seen the receiver accept.
        abstains: whether the sender has stopped voting because its journal may be an old copy (DESIGN.md, R11).
        unsynced: how far the commit index on the sender's disk is below `mark`.
    """

    round: int
    candidate: Ballot
    able: bool
    mark: int
    number: int
    digest: bytes
    time_ms: int = 0
    seen_ballot: Ballot = NO_BALLOT
    seen_slot: int = 0
    abstains: bool = False
    unsynced: int = 0


class Recalled(NamedTuple):
    """The sender's Paxos state: its promised ballot, commit index and uncommitted entries (DESIGN.md, R11).

    It goes to a member that checks whether its own journal is an old copy that lacks votes. `token` is the request id,
    copied from the `recall` field of that member's heartbeat (`Beat`).
    """

    token: int
    promised: Ballot
    mark: int
    accepted: tuple[Report, ...]


class Submit(NamedTuple):
    """Messages that clients want appended to the log, on their way to the leader.

    `passed_on` means that a member which is not the leader has already forwarded them once.
    """

    messages: tuple[Submission, ...]
    passed_on: bool = False


class Expected(NamedTuple):
    """The leader's notice that it is missing one of the numbered messages that `client` submitted for the log.

    `seq` is the sequence number that it expects next from that client.
    """

    client: bytes
    seq: int


class AskMark(NamedTuple):
    """ReadIndex request: asks the leader for its commit index, for a linearizable read."""

    token: int


class MarkIs(NamedTuple):
    """The leader's response to `AskMark`: its commit index `mark`, for a linearizable read (ReadIndex, as in Raft).

    A member that has applied the log up to slot `mark` sees everything committed before its request. `token` identifies
    the request.
    """

    token: int
    mark: int


class Confirm(NamedTuple):
    """The leader's check that it still leads, sent before it answers a linearizable read (ReadIndex).

    It asks whether `ballot` is still the highest that the receiver has promised. `round` identifies the check.
    """

    ballot: Ballot
    round: int


class Confirmed(NamedTuple):
    """A member's confirmation that the leader still leads: `ballot` is the highest that the member has promised.

    `round` identifies the leader's request (`Confirm`).
    """

    ballot: Ballot
    round: int


class TakeOver(NamedTuple):
    """Leadership transfer: the leader steps down and asks the receiver to campaign."""


class Reconfigure(NamedTuple):
    """An operator's request to change the members, sent to the leader. It has the fields of `events.Change`."""

    voters: tuple[str, ...]
    remove: tuple[str, ...] = ()
    readmit: tuple[str, ...] = ()


Message: TypeAlias = (
    Prepare
    | Promise
    | Refuse
    | Accept
    | Accepted
    | Decided
    | Want
    | Chosen
    | Snapshot
    | Beat
    | Beaten
    | Recalled
    | Submit
    | Expected
    | AskMark
    | MarkIs
    | Confirm
    | Confirmed
    | TakeOver
    | Reconfigure
)

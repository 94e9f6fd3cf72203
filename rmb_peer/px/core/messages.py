"""The protocol messages between members. Any of them may be reordered, lost or duplicated."""

from typing import NamedTuple, TypeAlias

from rmb_peer.px.core.ballot import NO_BALLOT, Ballot
from rmb_peer.px.core.entries import Entry, Submission
from rmb_peer.px.core.state import Snapshot


class Prepare(NamedTuple):
    """Paxos phase 1a: a request to promise this ballot."""

    ballot: Ballot


class Report(NamedTuple):
    """An accepted entry, with its slot and the ballot in which it was accepted."""

    slot: int
    ballot: Ballot
    entry: Entry


class Promise(NamedTuple):
    """Paxos phase 1b: the sender will accept no lower ballot (R1).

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
    """Paxos phase 2b: the sender has durably accepted the slots `first` to `last` in this ballot (R2)."""

    ballot: Ballot
    first: int
    last: int


class Decided(NamedTuple):
    """Commit notification: `mark` is the commit index of this ballot's leader (R5)."""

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
    """Heartbeat request.

    A member that checks its journal for a rollback sets `recall` to a non-zero token. The receiver then also sends its
    Paxos state, in a `Recalled` message with that token.
    """

    round: int
    recall: int = 0


class Beaten(NamedTuple):
    """Heartbeat response, with the sender's election state and progress.

    Attributes:
        round: the round of the `Beat`.
        candidate: the ballot with which the sender leads or would lead.
        able: the sender reached a quorum in its last round and is eligible to lead.
        mark: the sender's commit index.
        number: the number of the last message that the sender delivered.
        digest: the running hash up to that message.
        time_ms: the sender's wall clock; 0 from older releases.
        seen_ballot: the highest ballot that the sender has seen the receiver promise.
        seen_slot: the highest slot that the sender has seen the receiver accept.
        abstains: the sender currently does not vote (R11).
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


class Recalled(NamedTuple):
    """The sender's promise, commit index and uncommitted entries, for a member that checks for a rollback (R11).

    `token` is the `recall` value of the `Beat` that requested them.
    """

    token: int
    promised: Ballot
    mark: int
    accepted: tuple[Report, ...]


class Submit(NamedTuple):
    """Client submissions sent to the leader. `passed_on` means that a non-leader has already forwarded them once."""

    messages: tuple[Submission, ...]
    passed_on: bool = False


class Expected(NamedTuple):
    """The leader's report of a gap in a client's submissions: it expects the sequence number `seq` next."""

    client: bytes
    seq: int


class AskMark(NamedTuple):
    """ReadIndex request: asks the leader for its commit index, for a linearizable read."""

    token: int


class MarkIs(NamedTuple):
    """ReadIndex response: a member that has applied slot `mark` sees everything committed before the request."""

    token: int
    mark: int


class Confirm(NamedTuple):
    """Leadership check for ReadIndex: asks whether `ballot` is still the highest that the receiver has promised."""

    ballot: Ballot
    round: int


class Confirmed(NamedTuple):
    """Positive response to `Confirm`: `ballot` is still the highest that the sender has promised."""

    ballot: Ballot
    round: int


class TakeOver(NamedTuple):
    """Leadership transfer: the leader steps down and asks the receiver to campaign."""


class Reconfigure(NamedTuple):
    """An operator's request to change the voters, sent to the leader."""

    voters: tuple[str, ...]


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

"""What members send to each other. Their order does not matter, and each may be lost or come twice."""

from typing import NamedTuple, TypeAlias

from rmb_peer.px.core.ballot import NO_BALLOT, Ballot
from rmb_peer.px.core.entries import Entry, Submission
from rmb_peer.px.core.state import Snapshot


class Prepare(NamedTuple):
    """First phase: promise this ballot."""

    ballot: Ballot


class Report(NamedTuple):
    """An entry that a member has accepted, and in which ballot."""

    slot: int
    ballot: Ballot
    entry: Entry


class Promise(NamedTuple):
    """The sender accepts nothing below this ballot any more (R1).

    Attributes:
        ballot: the one of `Prepare`.
        mark: the sender knows what is chosen up to this slot; about these slots it reports nothing (R8).
        accepted: what it has accepted above the mark.
    """

    ballot: Ballot
    mark: int
    accepted: tuple[Report, ...]


class Refuse(NamedTuple):
    """The sender has promised this higher ballot."""

    promised: Ballot


class Accept(NamedTuple):
    """Second phase: accept these entries in consecutive slots.

    Attributes:
        ballot: the leader's.
        first: slot of the first entry.
        entries: the proposals.
        mark: the leader knows what is chosen up to this slot.
    """

    ballot: Ballot
    first: int
    entries: tuple[Entry, ...]
    mark: int


class Accepted(NamedTuple):
    """The sender has these slots on its disk, with this ballot (R2)."""

    ballot: Ballot
    first: int
    last: int


class Decided(NamedTuple):
    """The leader of this ballot knows what is chosen up to the mark (R5)."""

    ballot: Ballot
    mark: int


class Want(NamedTuple):
    """Send what is chosen from this slot on."""

    first: int


class Chosen(NamedTuple):
    """Chosen entries of consecutive slots."""

    first: int
    entries: tuple[Entry, ...]


class Beat(NamedTuple):
    """Are you there? A `recall` other than 0 also requests `Recalled` with that token."""

    round: int
    recall: int = 0


class Beaten(NamedTuple):
    """I am here.

    Attributes:
        round: that of `Beat`.
        candidate: the ballot with which the sender leads or would lead.
        able: a majority answered the sender's last round, and nothing keeps it from leading.
        mark: the sender knows what is chosen up to this slot.
        number: the last message it has handed out.
        digest: the running hash up to that message.
        time_ms: the sender's wall clock; 0 from older releases.
        seen_ballot: the highest that the sender has seen the receiver promise.
        seen_slot: the highest that it has seen the receiver accept.
        abstains: the sender does not vote at the moment (R11).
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
    """The sender's promise, mark and votes above it, for a member that checks its journal (R11)."""

    token: int
    promised: Ballot
    mark: int
    accepted: tuple[Report, ...]


class Submit(NamedTuple):
    """Messages of clients, for the leader. `passed_on`: by a member that does not lead either."""

    messages: tuple[Submission, ...]
    passed_on: bool = False


class Expected(NamedTuple):
    """The leader cannot take a message of this client before the one with this number."""

    client: bytes
    seq: int


class AskMark(NamedTuple):
    """What is chosen at least by now? For readers at members that do not lead."""

    token: int


class MarkIs(NamedTuple):
    """The answer: whoever has applied this slot sees everything that was confirmed before the question."""

    token: int
    mark: int


class Confirm(NamedTuple):
    """Is this still the highest ballot that you have promised?"""

    ballot: Ballot
    round: int


class Confirmed(NamedTuple):
    """It is."""

    ballot: Ballot
    round: int


class TakeOver(NamedTuple):
    """The leader stops, and asks the receiver to stand."""


class Reconfigure(NamedTuple):
    """An operator wants these voters; for the leader."""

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

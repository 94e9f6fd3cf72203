"""The core's inputs (events), outputs (actions) and journal records, as immutable values."""

from typing import NamedTuple, TypeAlias

from rmb_peer.px.core.ballot import Ballot
from rmb_peer.px.core.entries import Entry, Submission
from rmb_peer.px.core.messages import Message, Report
from rmb_peer.px.core.state import Snapshot

# --- journal records --------------------------------------------------------------------------------------------------


class Promised(NamedTuple):
    """Journal record of the highest promised ballot."""

    ballot: Ballot


class Stored(NamedTuple):
    """Journal record of an accepted entry, or of a committed one if the ballot is `FINAL`. It overwrites the slot."""

    slot: int
    ballot: Ballot
    entry: Entry


class Marked(NamedTuple):
    """Journal record of the commit index: all slots up to `slot` are committed and stored before this record."""

    slot: int


class Checkpoint(NamedTuple):
    """Journal record of the complete state. Once it is durable, all earlier records may be deleted.

    Attributes:
        snapshot: the committed state.
        promised: the highest promised ballot.
        accepted: the entries accepted above the snapshot.
        installed: the snapshot came from elsewhere, and later records depend on it. Any other checkpoint only
            summarises the journal, so it may be written late or never.
    """

    snapshot: Snapshot
    promised: Ballot
    accepted: tuple[Report, ...]
    installed: bool = False


Record: TypeAlias = Promised | Stored | Marked | Checkpoint

# --- events -----------------------------------------------------------------------------------------------------------


class Received(NamedTuple):
    """Event: a message arrived from `member`, whom the driver has authenticated."""

    member: str
    message: Message


class Synced(NamedTuple):
    """Event: all journal writes up to the `Write` action with this token are durable on disk."""

    token: int


class Linked(NamedTuple):
    """Event: a member is connected. `reader` means that it does not want to become a voter."""

    member: str
    reader: bool = False


class LeftOut(NamedTuple):
    """Event: the cluster is to be bootstrapped without the named member."""

    name: str


class Compact(NamedTuple):
    """Event: the journal has grown enough to be compacted, by writing the complete state as a `Checkpoint`."""


class DiskFull(NamedTuple):
    """Event: the disk became full, or has free space again.

    While it is full, the member can still persist Paxos promises, but no log entries.
    """

    full: bool


class Unlinked(NamedTuple):
    """Event: the last connection to a member was lost."""

    member: str


class Submitted(NamedTuple):
    """Event: local clients submitted messages. A client may resubmit with the same `seq`, at any member."""

    messages: tuple[Submission, ...]


class Read(NamedTuple):
    """Event: a local client requested a linearizable read, identified by `query`."""

    query: int


class Change(NamedTuple):
    """Event: an operator requested this set of voters. The request may be lost, so the caller must check and retry."""

    voters: tuple[str, ...]


class Stopping(NamedTuple):
    """Event: this member is shutting down and should transfer leadership."""


class Verify(NamedTuple):
    """Event: compare the journal with the other voters' before voting again, in case it was rolled back (R11).

    `strict` means that a rollback is actually suspected.
    """

    strict: bool


Event: TypeAlias = (
    Verify | Received | Synced | Linked | Unlinked | LeftOut | Compact | DiskFull | Submitted | Read | Change | Stopping
)

# --- actions ----------------------------------------------------------------------------------------------------------


class Write(NamedTuple):
    """Action: append records to the journal in order, and report `Synced(token)` when they are durable."""

    records: tuple[Record, ...]
    token: int


class Send(NamedTuple):
    """Action: send a message to a member once the `Write` action with the id (token) `after` is durable on disk.

    If `after` is 0, send it immediately.
    """

    member: str
    message: Message
    after: int = 0


class Deliver(NamedTuple):
    """Action: deliver the committed messages numbered `first` to `last`, with the leader's timestamp."""

    first: int
    last: int
    messages: tuple[Submission, ...]
    time_ms: int


class Load(NamedTuple):
    """Action: replace the state with a snapshot. Undelivered messages up to the snapshot's number are skipped."""

    snapshot: Snapshot


class Agreed(NamedTuple):
    """Action: tell a client that its submitted messages are committed, and at which positions (message numbers).

    A position that is no longer stored is 0.
    """

    submission: Submission
    numbers: tuple[int, ...]


class Busy(NamedTuple):
    """Action: reject a submission because too many messages are pending at this member."""

    submission: Submission


class Gap(NamedTuple):
    """Action: reject a submission because it skips sequence numbers of its client.

    `expected` is the sequence number that must come next; 1 for an unknown client.
    """

    submission: Submission
    expected: int


class AnswerRead(NamedTuple):
    """Action: complete a linearizable read. Messages up to `number` include all those committed before the read."""

    query: int
    number: int


class Fetch(NamedTuple):
    """Action: read committed entries from slot `first` on from the journal, and send them to a lagging member.

    If the log was truncated past that slot, send a snapshot instead.
    """

    member: str
    first: int


class Diverged(NamedTuple):
    """Action: report that another member's running hash of the log differs from ours at message `number`.

    This indicates faulty disk or memory.
    """

    member: str
    number: int


class Rejected(NamedTuple):
    """Action: report that a message of type `kind` from another member was rejected."""

    member: str
    kind: str
    reason: str


class RolledBack(NamedTuple):
    """Action: report that this member's journal was rolled back: it lacks a vote that the voter `witness` has seen.

    This member does not vote until the `Verified` action.
    """

    witness: str


class Verified(NamedTuple):
    """Action: report that a journal that may have been rolled back has been checked against the other voters.

    It is complete again once the writes issued so far are durable.
    """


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

"""The inputs and outputs of px's I/O-free consensus logic, as immutable values.

Events are its inputs, and actions are its outputs. Journal records are the state changes that it asks to be written to
disk.
"""

from typing import NamedTuple, TypeAlias

from rmb_peer.px.core.ballot import Ballot
from rmb_peer.px.core.entries import Entry, Submission
from rmb_peer.px.core.messages import Message, Report
from rmb_peer.px.core.state import Snapshot

# --- journal records --------------------------------------------------------------------------------------------------


class Promised(NamedTuple):
    """Record in a member's on-disk log (journal) of its Paxos promise to reject all proposals with a ballot lower than
    `ballot`.
    """

    ballot: Ballot


class Stored(NamedTuple):
    """Journal record of the entry that this member accepted for log position `slot` in the Paxos round `ballot`.

    The special ballot `FINAL` marks the entry as committed. The record replaces any earlier one for that position.
    """

    slot: int
    ballot: Ballot
    entry: Entry


class Marked(NamedTuple):
    """Record in a member's on-disk log (journal) that all log positions up to `slot` are committed.

    Their entries are stored before this record.
    """

    slot: int


class Checkpoint(NamedTuple):
    """Journal record of a member's complete state. Once it is durable, all earlier records may be deleted.

    Attributes:
        snapshot: the committed state.
        promised: the highest Paxos ballot that the member has promised; it rejects lower ones.
        accepted: the entries that it has accepted for log positions after the snapshot.
        installed: whether the snapshot is independent of this journal's earlier records, as when another member sent
            it. Later records then depend on this checkpoint. If false, the checkpoint only summarises earlier records,
            so it may be written late or never.
    """

    snapshot: Snapshot
    promised: Ballot
    accepted: tuple[Report, ...]
    installed: bool = False


Record: TypeAlias = Promised | Stored | Marked | Checkpoint

# --- events -----------------------------------------------------------------------------------------------------------


class Received(NamedTuple):
    """Event: a protocol message arrived from the px member `member`, whose identity the network layer has
    authenticated.
    """

    member: str
    message: Message


class Synced(NamedTuple):
    """Event: the `Write` action whose id is `token`, and all earlier writes to the on-disk log, are durable."""

    token: int


class Linked(NamedTuple):
    """Event: a connection to the px member `member` is established.

    `reader` means that it only follows the log and does not want to vote.
    """

    member: str
    reader: bool = False


class LeftOut(NamedTuple):
    """Event: an operator has asked to form a new cluster without waiting for the absent member `name`."""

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


class Arriving(NamedTuple):
    """Event: bytes from `member` have arrived since the last heartbeat, perhaps only a part of a large message."""

    member: str


class Submitted(NamedTuple):
    """Event: local clients submitted messages to be appended to the replicated log.

    A client may resubmit a message at any member with the same sequence number (`seq`); it is committed only once.
    """

    messages: tuple[Submission, ...]


class Read(NamedTuple):
    """Event: a local client requested a linearizable read, identified by `query`."""

    query: int


class Change(NamedTuple):
    """Event: an operator has asked to make `voters` the cluster's voting members.

    `remove` names further members to remove, and `readmit` those whose removal ends.

    The request may be lost, so the caller must check whether the change took effect, and retry.
    """

    voters: tuple[str, ...]
    remove: tuple[str, ...] = ()
    readmit: tuple[str, ...] = ()


class Stopping(NamedTuple):
    """Event: this member is shutting down and should transfer leadership."""


class Verify(NamedTuple):
    """Event: before voting again, this member must check with the other voters whether its journal (write-ahead log)
    was rolled back (R11).

    `strict` means that a rollback is actually suspected, rather than the check being a precaution.
    """

    strict: bool


Event: TypeAlias = (
    Verify
    | Received
    | Arriving
    | Synced
    | Linked
    | Unlinked
    | LeftOut
    | Compact
    | DiskFull
    | Submitted
    | Read
    | Change
    | Stopping
)

# --- actions ----------------------------------------------------------------------------------------------------------


class Write(NamedTuple):
    """Action: append `records` in order to the member's on-disk log (journal).

    When they are durable, the caller must pass in the event `Synced` with this write's id, `token`.
    """

    records: tuple[Record, ...]
    token: int


class Send(NamedTuple):
    """Action: send `message` to `member`.

    `after` is the id (token) of a `Write` action that must be durable on disk first. If `after` is 0, send immediately.
    """

    member: str
    message: Message
    after: int = 0


class Deliver(NamedTuple):
    """Action: pass the committed messages numbered `first` to `last` to the local application and clients.

    `time_ms` is the timestamp that the leader gave them.
    """

    first: int
    last: int
    messages: tuple[Submission, ...]
    time_ms: int


class Load(NamedTuple):
    """Action: replace the replicated state machine's state with `snapshot`.

    Messages that the snapshot covers and that were not delivered yet are skipped.
    """

    snapshot: Snapshot


class Agreed(NamedTuple):
    """Action: tell a client that its submitted messages are committed.

    `numbers` holds each message's position in the log, or 0 if the member no longer remembers that position.
    """

    submission: Submission
    numbers: tuple[int, ...]


class Busy(NamedTuple):
    """Action: tell a client that its batch of messages (`submission`) is rejected, because too many messages at this
    member are still waiting to be committed.
    """

    submission: Submission


class Gap(NamedTuple):
    """Action: reject a submission because it skips sequence numbers of its client.

    `expected` is the sequence number that must come next; 1 for an unknown client.
    """

    submission: Submission
    expected: int


class AnswerRead(NamedTuple):
    """Action: complete the linearizable read with the id `query`.

    The result is `number`, a message's position in the log. Every message that was committed before the read is at or
    before that position.
    """

    query: int
    number: int


class Fetch(NamedTuple):
    """Action: read the committed entries from log position `first` on from disk, and send them to the lagging `member`.

    If the entries at that position have already been deleted, send a snapshot instead.
    """

    member: str
    first: int


class Diverged(NamedTuple):
    """Action: report that the log of `member` differs from ours: the two hashes over all messages up to message
    `number` are not equal.

    This indicates a faulty disk or faulty memory.
    """

    member: str
    number: int


class Rejected(NamedTuple):
    """Action: report that this member ignored a protocol message of type `kind` from `member`.

    Either the message was invalid, or the sender was not allowed to send it. `reason` says which.
    """

    member: str
    kind: str
    reason: str


class RolledBack(NamedTuple):
    """Action: report that this member's on-disk log has lost writes.

    The voter `witness` has seen a vote from this member that is missing from the log. This member stops voting until it
    has checked its log against the other voters. The action `Verified` reports the end of that check.
    """

    witness: str


class Verified(NamedTuple):
    """Action: report that this member has finished checking whether its journal was rolled back.

    The check compares the journal with the state of the other voters. The journal is complete as soon as the writes
    issued so far are durable.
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

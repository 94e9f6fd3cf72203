"""The state of one px member that its leader and follower roles share.

It holds the log and the result of applying the committed entries. It also tracks which other members are connected, and
their commit indexes.
"""

from collections.abc import Callable, Mapping, Set

from rmb_peer.px.core.acceptor import Acceptor
from rmb_peer.px.core.election import Election
from rmb_peer.px.core.entries import Batch, Configuration, Entry, name_of
from rmb_peer.px.core.events import Checkpoint, Deliver, Load, Marked
from rmb_peer.px.core.messages import Want
from rmb_peer.px.core.outbox import Outbox
from rmb_peer.px.core.round_trips import RoundTrips
from rmb_peer.px.core.state import Snapshot, State

RESEND_BEATS = 5
"""Number of heartbeat intervals after which an unanswered Paxos message is sent again.

The measured round-trip time is added to this wait. The wait can be long because loss is rare: a message is lost only
when its connection breaks.
"""


class Replica:
    """One member's copy of the log.

    Attributes:
        me: this member's id; see `member_id`.
        names: all members in the configuration file.
        left_out: names excluded from bootstrap: read-only members, nodes of the older px implementation, and those that
            an operator has excluded.
        readers: names that the configuration file marks as read-only (non-voting).
        now_s: the monotonic time of the current event.
        resend_s: the retransmission timeout.
        acceptor: the Paxos state that must survive a crash.
        state: the result of applying the committed entries.
        disk_is_full: if set, nothing is accepted, proposed or learned.
        changes_need_majority: if set, the voters change only when a majority of them requests the same change.
        election: the leader election state.
        round_trips: the measured round trips to the other members.
        links: the connected members.
        marks: the commit index that each other member last reported.
        synced_marks: the one that each has on disk.
        applied: callbacks for every applied entry.
    """

    def __init__(self, me: str, names: Set[str], beat_s: float, outbox: Outbox) -> None:
        self.me = me
        self.names = names
        self.left_out: set[str] = set()
        self.readers: Set[str] = frozenset()
        self.now_s = 0.0
        self.resend_s = RESEND_BEATS * beat_s
        self.acceptor = Acceptor()
        self.state = State()
        self.disk_is_full = False
        self.changes_need_majority = False
        self.election = Election(me)
        self.round_trips = RoundTrips(me)
        self.links: dict[str, None] = {}
        self.marks: dict[str, int] = {}
        self.synced_marks: dict[str, int] = {}
        self.applied: list[Callable[[Entry], None]] = []
        self._out = outbox
        self._asked = (0, self.acceptor.promised)
        self._asked_s = float("-inf")

    @property
    def synced_mark(self) -> int:
        """The highest commit index that a restart would find in the journal."""
        return self._out.synced_mark

    def synced_by_majority(self, unlinked: Mapping[str, int]) -> int:
        """Return the highest commit index on a majority of the voters' disks. `unlinked` has more indexes, by name."""
        known = self.synced_marks | {self.me: self.synced_mark}
        marks = sorted(known.get(voter, unlinked.get(name_of(voter), 0)) for voter in self.voters())
        return marks[(len(marks) - 1) // 2] if marks else 0

    def voters(self) -> tuple[str, ...]:
        """Return the ids of the members that vote on the next log entry.

        While the log has not defined the voters yet, return the cluster's initial members if all of them are connected,
        and otherwise an empty tuple.
        """
        if self.state.configuration is not None:
            return self.state.configuration.voters
        founders = self.founders()
        present = {name_of(member): member for member in (*self.links, self.me) if name_of(member) in founders}
        return tuple(sorted(present.values())) if len(present) == len(founders) else ()

    def founders(self) -> Set[str]:
        """Return the names of the members that must all be connected to bootstrap the cluster."""
        return self.names - self.left_out

    def advance(self) -> None:
        """Mark the first uncommitted log entry as committed, and apply it: deliver its messages, or change the voting
        members.
        """
        entry = self.acceptor.advance()
        if type(entry) is Batch:
            first = self.state.number + 1
            new = self.state.apply(entry)
            if new:
                self._out.act(Deliver(first, self.state.number, tuple(new), self.state.time_ms))
        elif type(entry) is Configuration:
            self.state.configure(entry)
        for applied in self.applied:
            applied(entry)

    def learn(self, entry: Entry) -> None:
        """Store and apply an entry that is known to be committed in the slot after the commit index."""
        self._out.write(self.acceptor.learn(entry))
        self.advance()

    def compact(self) -> None:
        """Queue a checkpoint, a record of this member's complete state, for writing to its write-ahead log.

        The records before the checkpoint can then be deleted.
        """
        acceptor = self.acceptor
        checkpoint = Checkpoint(self.state.snapshot(acceptor.mark), acceptor.promised, acceptor.open())
        self._out.write((Marked(acceptor.mark), checkpoint))

    def install(self, snapshot: Snapshot) -> None:
        """Replace the local state with another member's newer snapshot, and persist it."""
        acceptor = self.acceptor
        before = self.acceptor.mark
        snapshot = snapshot._replace(configuration=snapshot.configuration.after(self.state.configuration))
        acceptor.skip_to(snapshot.slot)
        self.state.load(snapshot)
        self._out.write((Marked(before), Checkpoint(snapshot, acceptor.promised, acceptor.open(), installed=True)))
        self._out.act(Load(snapshot))

    def want(self, member: str) -> None:
        """Request missing committed entries from a member. An identical request is repeated only after a timeout."""
        asking = (self.acceptor.mark, self.acceptor.promised)
        timeout_s = self.resend_s + 2 * self.round_trips.least_s(member)
        if (asking != self._asked or self.now_s >= self._asked_s + timeout_s) and not self.disk_is_full:
            self._asked = asking
            self._asked_s = self.now_s
            self._out.tell(member, Want(self.acceptor.mark + 1))

    def want_more(self, member: str) -> None:
        """Request missing committed log entries from `member`, if it has reported a higher commit index than ours."""
        if self.acceptor.mark < self.marks.get(member, 0):
            self.want(member)

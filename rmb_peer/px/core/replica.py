"""What the parts of a member share: the log, what it has built, and what is known of the others."""

from collections.abc import Callable, Set

from rmb_peer.px.core.acceptor import Acceptor
from rmb_peer.px.core.election import Election
from rmb_peer.px.core.entries import Batch, Configuration, Entry, name_of
from rmb_peer.px.core.events import Checkpoint, Deliver, Load, Marked
from rmb_peer.px.core.messages import Want
from rmb_peer.px.core.outbox import Outbox
from rmb_peer.px.core.state import Snapshot, State

RESEND_BEATS = 5
"""What was not answered for so long may be lost. Connections lose nothing until they break, so there is no hurry."""


class Replica:
    """One member's copy of the log.

    Attributes:
        me: see `member_id`.
        names: all members in the configuration file.
        left_out: those of them that do not found the cluster: readers, guests, and whom an operator has named.
        readers: names that the configuration file marks as readers.
        now_s: the time of the event that is handled.
        resend_s: what was not answered for so long may be lost.
        acceptor: what must survive a crash.
        state: what the chosen entries have built.
        disk_is_full: nothing is accepted, proposed or learned.
        changes_need_majority: the voters change only when the operators of most of them ask for the same.
        election: whom this member follows.
        links: members that can be reached.
        marks: what others know to be chosen, as they said last.
        applied: called with every entry that was applied.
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
        self.links: dict[str, None] = {}
        self.marks: dict[str, int] = {}
        self.applied: list[Callable[[Entry], None]] = []
        self._out = outbox
        self._asked, self._asked_s = (0, self.acceptor.promised), float("-inf")

    def voters(self) -> tuple[str, ...]:
        """Who votes on the next slot. Before the cluster is founded: everybody, if everybody can be reached."""
        if self.state.configuration is not None:
            return self.state.configuration.voters
        founders = self.founders()
        present = {name_of(member): member for member in (*self.links, self.me) if name_of(member) in founders}
        return tuple(sorted(present.values())) if len(present) == len(founders) else ()

    def founders(self) -> Set[str]:
        """The names of those who must all be there to found the cluster."""
        return self.names - self.left_out

    def advance(self) -> None:
        """The entry after the mark is the chosen one: apply it."""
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
        """Another member knows that this is the chosen entry after the mark."""
        self._out.write(self.acceptor.learn(entry))
        self.advance()

    def compact(self) -> None:
        """Write down what the journal amounts to."""
        acceptor = self.acceptor
        checkpoint = Checkpoint(self.state.snapshot(acceptor.mark), acceptor.promised, acceptor.open())
        self._out.write((Marked(acceptor.mark), checkpoint))

    def install(self, snapshot: Snapshot) -> None:
        """Go on from another member's state, which is ahead of ours."""
        acceptor, before = self.acceptor, self.acceptor.mark
        acceptor.skip_to(snapshot.slot)
        self.state.load(snapshot)
        self._out.write((Marked(before), Checkpoint(snapshot, acceptor.promised, acceptor.open(), installed=True)))
        self._out.act(Load(snapshot))

    def want(self, member: str) -> None:
        """Ask for what is chosen and missing here, once for each slot and leader until it may be lost."""
        asking = (self.acceptor.mark, self.acceptor.promised)
        if (asking != self._asked or self.now_s >= self._asked_s + self.resend_s) and not self.disk_is_full:
            self._asked, self._asked_s = asking, self.now_s
            self._out.tell(member, Want(self.acceptor.mark + 1))

    def want_more(self, member: str) -> None:
        """The last question was answered."""
        if self.acceptor.mark < self.marks.get(member, 0):
            self.want(member)

"""The follower role: promises ballots, accepts proposals, learns committed entries and serves them to other members."""

from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.acceptor import AHEAD_MAX
from rmb_peer.px.core.ballot import Ballot
from rmb_peer.px.core.entries import Configuration, Entry, size_bytes
from rmb_peer.px.core.events import Fetch
from rmb_peer.px.core.leader import Leader
from rmb_peer.px.core.outbox import Outbox
from rmb_peer.px.core.replica import Replica
from rmb_peer.px.core.service import Service
from rmb_peer.px.core.state import Snapshot

CHOSEN_BYTES_MAX = 1 << 20


class Follower:
    """The follower role of a px member: it answers a leader's prepare requests, stores the proposed entries and applies
    the committed ones.

    It also runs on the leader, for the leader's own messages.
    """

    def __init__(self, replica: Replica, leader: Leader, service: Service, outbox: Outbox) -> None:
        self._replica = replica
        self._leader = leader
        self._service = service
        self._out = outbox

    def on_prepare(self, sender: str, message: msg.Prepare) -> None:
        """Handle a Paxos prepare request: promise to reject lower ballots, and send the candidate this member's
        uncommitted entries.

        Refuse instead if a higher ballot was already promised (rule R1).
        """
        acceptor = self._replica.acceptor
        records = acceptor.promise(message.ballot)
        if records is None:
            self._out.tell(sender, msg.Refuse(acceptor.promised))
            return
        self._out.write(records)
        self._leader.resign_below(message.ballot)
        self._out.answer(sender, msg.Promise(message.ballot, acceptor.mark, acceptor.open()))
        if records:
            self._replica.election.stands(message.ballot)
            self._service.turn_to(sender)

    def on_accept(self, sender: str, message: msg.Accept) -> None:
        """Store the log entries that a leader proposes, and acknowledge them (Paxos phase 2).

        Refuse instead if this member has promised to follow a higher ballot (DESIGN.md, R2).
        """
        acceptor = self._replica.acceptor
        ballot, first, entries, mark = message
        self._decided(sender, ballot, mark)
        if self._replica.disk_is_full:
            return
        last = first - 1
        for slot, entry in enumerate(entries, first):
            if slot > acceptor.mark + AHEAD_MAX or (type(entry) is Configuration and not self._may_change(slot, entry)):
                break
            records = acceptor.accept(ballot, slot, entry)
            if records is None:
                self._out.tell(sender, msg.Refuse(acceptor.promised))
                return
            self._out.write(records)
            last = slot
        self._leader.resign_below(ballot)
        if last >= first:
            self._out.answer(sender, msg.Accepted(ballot, first, last))

    def _may_change(self, slot: int, configuration: Configuration) -> bool:
        """Return whether this member may accept a change of the voters at log position `slot`.

        All earlier entries must be committed on this member, so that the previous voters are no longer needed.

        The log's first entry sets the initial voters. A member accepts that entry only if its own id is among them. A
        member with a replaced disk has a new id, and so refuses (rule R9).
        """
        if slot == 1:
            return self._replica.me in configuration.voters
        return self._replica.acceptor.mark >= slot - 1

    def on_decided(self, sender: str, message: msg.Decided) -> None:
        """Commit the local log up to the position that the leader reports as committed, and request any entries that
        are missing (DESIGN.md, R5).
        """
        self._decided(sender, message.ballot, message.mark)

    def _decided(self, sender: str, ballot: Ballot, mark: int) -> None:
        acceptor = self._replica.acceptor
        while acceptor.mark < mark and acceptor.is_chosen(acceptor.mark + 1, ballot):
            self._replica.advance()
        if acceptor.mark < mark:
            self._replica.want(sender)

    def on_want(self, sender: str, message: msg.Want) -> None:
        """Send a lagging member the committed entries that it requested, from memory or from the journal."""
        entries = self._replica.acceptor.chosen(message.first)
        if entries is None:
            self._out.act(Fetch(sender, message.first))
            return
        fitting: list[Entry] = []
        room = CHOSEN_BYTES_MAX
        for entry in entries:
            room -= size_bytes(entry)
            if fitting and room < 0:
                break
            fitting.append(entry)
        if fitting:
            self._out.tell(sender, msg.Chosen(message.first, tuple(fitting)))

    def on_chosen(self, sender: str, message: msg.Chosen) -> None:
        """Catch up by storing and applying the committed log entries that another member has sent.

        Request more entries if this member still lags.
        """
        before = self._replica.acceptor.mark
        for slot, entry in enumerate(message.entries, message.first):
            if slot == self._replica.acceptor.mark + 1:
                self._leader.learned(slot, entry)
                self._replica.learn(entry)
        if self._replica.acceptor.mark > before:
            self._replica.want_more(sender)

    def on_snapshot(self, sender: str, message: Snapshot) -> None:
        """Replace this member's state with a received snapshot if that covers more of the log, and request the entries
        after the snapshot.

        A leader steps down first, because the snapshot may conflict with its own proposals (DESIGN.md, R5).
        """
        if message.slot > self._replica.acceptor.mark and message.number >= self._replica.state.number:
            self._leader.resign()
            self._replica.install(message)
            self._service.answer_all()
            self._replica.want_more(sender)

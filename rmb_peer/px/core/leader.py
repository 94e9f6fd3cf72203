"""The leader role: both Paxos phases, membership changes and retransmission."""

from collections.abc import Callable, Iterable
from math import inf

from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.acceptor import AHEAD_MAX
from rmb_peer.px.core.ballot import NO_BALLOT, Ballot
from rmb_peer.px.core.entries import Batch, Configuration, Entry
from rmb_peer.px.core.membership import Membership
from rmb_peer.px.core.outbox import Outbox
from rmb_peer.px.core.proposer import Proposal, Proposer
from rmb_peer.px.core.quorum import everyone, is_majority
from rmb_peer.px.core.replica import Replica
from rmb_peer.px.core.submissions import Queue

OPEN_MAX = 8
"""Maximum number of batches that are proposed but not yet committed (the pipeline depth)."""

DISK_BACKOFF = 4
"""Factor by which a leader's disk may be slower than a commit, and by which its timeout grows after a stall."""


class Leader:
    """The leader role of a member, active while the member leads or campaigns.

    Attributes:
        proposer: the state of the current ballot; None while this member follows.
        queue: submissions that are not yet proposed.
    """

    def __init__(self, replica: Replica, outbox: Outbox, clock_ms: Callable[[], int]) -> None:
        self.proposer: Proposer | None = None
        self.queue = Queue(replica.state.clients)
        self._replica = replica
        self._out = outbox
        self._clock_ms = clock_ms
        self._highest_seen = NO_BALLOT
        self._membership = Membership(replica)
        self._announced_index = 0
        self._disk_timeout_s = self._next_disk_timeout_s = 0.0
        replica.applied.append(self._applied)

    # --- first phase --------------------------------------------------------------------------------------------------

    def check_disk(self, timeout_s_min: float) -> bool:
        """Return whether this member's disk is fast enough to lead.

        If it stalls during a ballot, the next ballot gets a longer timeout: an election needs writes too, so none would
        finish while all disks are slow. A fast commit shows that there are better disks, and shortens it again.
        """
        timeout_s = max(timeout_s_min, self._disk_timeout_s)
        is_stuck = self._out.disk_is_stuck(self._replica.now_s, timeout_s)
        if is_stuck and self.proposer is not None:
            self._next_disk_timeout_s = DISK_BACKOFF * timeout_s
        return not is_stuck

    def stand(self) -> None:
        """Try to become the leader. This is safe at any time.

        Choose a ballot that this member has never used, and ask the voters for their promises (Paxos phase 1;
        DESIGN.md, R6).
        """
        election = self._replica.election
        highest = max(self._highest_seen, self._replica.acceptor.promised)
        if election.candidate <= highest:
            election.rise(highest)
        election.leader = election.candidate
        self.resign()
        self._disk_timeout_s = self._next_disk_timeout_s
        self.proposer = Proposer(election.candidate, self._replica.acceptor.mark)
        self._announced_index = self._replica.acceptor.mark
        self._prepare(self.proposer)

    def _prepare(self, proposer: Proposer) -> None:
        """Send `Prepare` (Paxos phase 1) to the voters that have not yet promised to follow this member's ballot.

        This member's own promise is written to disk first (DESIGN.md, R6). A request that is still on its way is not
        repeated.
        """
        wanted = dict.fromkeys((self._replica.me, *self._replica.voters()))
        for proposal in proposer.open.values():
            if type(proposal.entry) is Configuration:
                wanted.update(dict.fromkeys(proposal.entry.voters))  # early, to save a round (R7)
        message = msg.Prepare(proposer.ballot)
        passed_s = self._replica.round_trips.passed_s
        for voter in wanted:
            if voter == self._replica.me and voter not in proposer.promised_by:
                self._out.tell(voter, message)  # writes the own promise, for which the other messages wait
            elif voter not in proposer.promised_by and passed_s(voter) >= proposer.prepared_s.get(voter, -inf):
                proposer.prepared_s[voter] = self._replica.now_s
                self._out.answer(voter, message)

    def resign(self) -> None:
        """Stop leading or campaigning: give up the current ballot, the client messages that are not yet proposed, and
        any planned change of the voters.
        """
        self.proposer = None
        self._membership.change = None
        self._membership.spared.clear()
        self.queue.clear()

    def resign_below(self, ballot: Ballot) -> None:
        """Record that some member has promised to follow `ballot`; stop leading if our own ballot is lower."""
        self._highest_seen = max(self._highest_seen, ballot)
        if self.proposer is not None and self.proposer.ballot < ballot:
            self.resign()

    def stand_higher(self) -> None:
        """Choose a ballot higher than every ballot seen so far, for this member to use in the next leader election.

        Called when this member should lead but has already used its ballot: a ballot may be used only once.
        """
        self._replica.election.rise(max(self._highest_seen, self._replica.acceptor.promised))

    def on_promise(self, sender: str, message: msg.Promise) -> None:
        """Count the sender's promise to follow this member's current ballot (Paxos phase 1).

        If the sender has committed more log entries than this member, request them from it.
        """
        if self.proposer is not None and self.proposer.ballot == message.ballot:
            self.proposer.promise(sender, message)
            if message.mark > self._replica.acceptor.mark:
                self._replica.want(sender)

    def on_refuse(self, sender: str, message: msg.Refuse) -> None:
        """Stop leading if the voter that rejected this member's ballot has promised to follow a higher one."""
        self.resign_below(message.promised)

    def leads(self) -> bool:
        """Return whether this member is the leader: a majority of voters has promised to follow its ballot.

        While a new cluster is being formed, all initial members must have promised (DESIGN.md, R3 and R9).
        """
        if self.proposer is None:
            return False
        if self._replica.state.configuration is None:
            return everyone(self._replica.founders(), self.proposer.promised_by.intersection(self._replica.voters()))
        return is_majority(self._replica.voters(), self.proposer.promised_by)

    def is_ready(self) -> bool:
        """Return whether this member leads and has committed every entry that earlier leaders may have committed."""
        return self.proposer is not None and self.leads() and self.proposer.is_ready(self._replica.acceptor.mark)

    # --- second phase -------------------------------------------------------------------------------------------------

    def propose(self) -> None:
        """Send proposals for the next log slots to the followers, and tell them the commit index.

        Stop when nothing is left to propose, too many proposals are uncommitted, a membership change is uncommitted,
        the leader must catch up first, or the disk is full.
        """
        while self._may_have_proposals() and self.leads() and not self._replica.disk_is_full:
            proposer = self.proposer
            mark = self._replica.acceptor.mark
            assert proposer is not None
            if proposer.barrier() or mark < proposer.catch_up or len(proposer.open) >= AHEAD_MAX:
                break
            slot = max(proposer.next, mark + 1)
            entry = proposer.found(slot)
            if entry is None:
                entry = self._new_entry(slot, len(proposer.open))
            if entry is None or (type(entry) is Configuration and proposer.open):
                break  # a configuration is proposed alone: acceptors must have committed all earlier slots
            proposer.propose(slot, entry, self._replica.now_s)
            self._send(proposer, slot, entry, self._recipients())
        self._announce_commit_index()

    def _may_have_proposals(self) -> bool:
        """Return whether this leader may have a log entry to propose, such as queued client messages or a change of the
        voters.

        This is a fast check; after most events there is nothing to propose.
        """
        proposer = self.proposer
        return proposer is not None and bool(self.queue or self._membership.change or proposer.is_bound())

    def _new_entry(self, slot: int, already_open: int) -> Entry | None:
        if slot == 1:
            return Configuration(self._replica.voters())
        if already_open >= OPEN_MAX:
            return None
        if self._membership.change is not None:
            if already_open:
                return None  # drain the pipeline, or a busy leader would never propose the change
            change, self._membership.change = self._membership.change, None
            return change
        if not self.queue or self._lets_batch_grow():
            return None
        return Batch(self.queue.batch(), self._clock_ms())

    def _lets_batch_grow(self) -> bool:
        """Return whether the leader should delay proposing the queued client messages.

        It waits while a disk write is in progress, so that more messages share the next write (group commit).
        """
        return self._out.is_writing()

    def _recipients(self) -> dict[str, None]:
        """Return the members to which the leader sends proposals: those whose logs are not far behind its own.

        Non-voters are included. A lagging voter is left out only if the quorum does not need it.
        """
        audience = dict.fromkeys(self._replica.voters())
        for member in self._replica.links:
            if member in self._membership.spared:
                audience.pop(member, None)
            elif member not in audience and self._membership.keeps_up(member):
                audience[member] = None
        return audience

    def _send(self, proposer: Proposer, slot: int, entry: Entry, members: Iterable[str]) -> None:
        self._announced_index = self._replica.acceptor.mark
        message = msg.Accept(proposer.ballot, slot, (entry,), self._announced_index)
        for member in members:
            self._out.tell(member, message)

    def _announce_commit_index(self) -> None:
        """Tell the followers up to which position the log is committed, in a `Decided` message, unless an earlier
        message has already told them.
        """
        mark = self._replica.acceptor.mark
        if self.proposer is not None and mark > self._announced_index:
            self._announced_index = mark
            message = msg.Decided(self.proposer.ballot, mark)
            for member in self._recipients():
                if member != self._replica.me:
                    self._out.tell(member, message)

    def on_accepted(self, sender: str, message: msg.Accepted) -> None:
        """Record that `sender` has accepted proposed log entries (Paxos phase 2).

        Then commit, in slot order, each entry that a quorum has accepted (DESIGN.md, R4).
        """
        proposer = self.proposer
        acceptor = self._replica.acceptor
        if proposer is None:
            return
        proposer.accepted(sender, message.ballot, message.first, message.last)
        while self.proposer is proposer and (proposal := proposer.open.get(acceptor.mark + 1)) is not None:
            entry = proposal.entry
            founds = self._replica.state.configuration is None and type(entry) is Configuration
            voters = entry.voters if founds else self._replica.voters()  # type: ignore[union-attr]
            if not is_majority(voters, proposal.votes.members):
                return
            del proposer.open[acceptor.mark + 1]
            enough_s = DISK_BACKOFF * (self._replica.now_s - proposal.sent_s)
            self._disk_timeout_s = self._next_disk_timeout_s = min(self._next_disk_timeout_s, enough_s)
            if acceptor.is_chosen(acceptor.mark + 1, proposer.ballot):
                self._replica.advance()
            else:
                self._replica.learn(entry)

    def learned(self, slot: int, entry: Entry) -> None:
        """Drop this leader's pending proposal for `slot`, because another member reports `entry` as committed there.

        Step down if the proposal differs from `entry`: that proves that a later leader exists. Stepping down must come
        before announcing the new commit index. Otherwise followers would mistake the dropped proposal for the committed
        entry (DESIGN.md, R5).
        """
        proposal = self.proposer.open.pop(slot, None) if self.proposer is not None else None
        if proposal is not None and proposal.entry != entry:
            self.resign()

    def _applied(self, entry: Entry) -> None:
        if type(entry) is Batch:
            for message in entry.messages:
                self.queue.applied(message)
        elif type(entry) is Configuration:
            self._membership.change = None  # it was planned without this entry, and could undo a removal
            if self.proposer is not None and self._replica.me not in entry.voters:
                self.hand_over()

    def hand_over(self) -> None:
        """Ask the reachable voter that has committed the most of the log to take over as leader, and stop leading."""
        self._announce_commit_index()
        replica = self._replica
        others = [voter for voter in replica.voters() if voter in replica.marks and voter in replica.election.heard]
        if self.proposer is not None and others:
            self._out.tell(max(others, key=replica.marks.__getitem__), msg.TakeOver())
        self.resign()

    # --- every heartbeat ----------------------------------------------------------------------------------------------

    def repeat(self) -> None:
        """Resend overdue `Prepare` and `Accept` requests to the voters that have not answered them.

        A request is overdue only if the voter has answered a later heartbeat. A request that is still in a send queue
        is therefore not repeated.

        This method runs on every heartbeat. It also runs the periodic planning of changes to the set of voters.
        """
        proposer = self.proposer
        if proposer is None:
            return
        if not proposer.barrier():
            self._membership.beat()
        self._prepare(proposer)
        for slot, proposal in list(proposer.open.items()):
            if self.proposer is proposer and slot in proposer.open and (missing := self._overdue_voters(proposal)):
                proposal.resent_s.update(dict.fromkeys(missing, self._replica.now_s))
                self._send(proposer, slot, proposal.entry, missing)

    def _overdue_voters(self, proposal: Proposal) -> list[str]:
        replica = self._replica
        return [
            voter
            for voter in replica.voters()
            if voter not in proposal.votes.members
            and proposal.resent_s.get(voter, proposal.sent_s)
            <= min(replica.now_s, replica.round_trips.passed_s(voter)) - replica.resend_s
        ]

    def on_reconfigure(self, sender: str, message: msg.Reconfigure) -> None:
        """Pass an operator's request to change the voters to the planner (`Membership`), if this member leads.

        The planner decides whether and when the change is proposed.
        """
        if self.leads():
            self._membership.wish(sender, frozenset(message.voters), message.remove, message.readmit)

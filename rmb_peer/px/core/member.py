"""The consensus state machine of one px cluster member: passes each event to its leader or follower logic, and runs the
leader election on every heartbeat.

It has no I/O, clock or randomness. The caller passes in events with the time, and executes the returned actions in
order.
"""

from collections.abc import Callable, Iterable, Iterator, Set
from typing import Any

from rmb_peer.px.core import events as ev
from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.acceptor import AHEAD_MAX
from rmb_peer.px.core.admission import Admission
from rmb_peer.px.core.clocks import Clocks
from rmb_peer.px.core.election import rounds_until_timeout
from rmb_peer.px.core.entries import name_of
from rmb_peer.px.core.follower import Follower
from rmb_peer.px.core.heartbeat import HeartbeatTimer
from rmb_peer.px.core.leader import Leader
from rmb_peer.px.core.outbox import Outbox
from rmb_peer.px.core.rejoin import Rejoin
from rmb_peer.px.core.removals import Removals
from rmb_peer.px.core.replica import Replica
from rmb_peer.px.core.service import Service
from rmb_peer.px.core.state import Snapshot

STUCK_BEATS = 10
"""Minimum number of heartbeat intervals after which an unfinished disk write counts as stalled.

A member with a stalled disk is not eligible to lead.
"""


class Member:
    """The consensus state machine of one px cluster member.

    Attributes:
        me: this member's id; see `member_id`.
        replica: this member's copy of the log and what it knows about the other members, for inspection.
        admission: decides which messages from other members are accepted.
        removals: the rules that the driver applies to its connections with removed members.
        clocks: the members' wall clocks.
        rejoin: checks with the other voters that this member's write-ahead log has not lost any votes.
    """

    def __init__(
        self, me: str, names: Set[str], clock_ms: Callable[[], int], beat_s: float = 0.1, *, life: int = 0
    ) -> None:
        """Create a member with empty state.

        Args:
            me: the member id, which includes the random storage id.
            names: all initial members of the cluster, including this one.
            clock_ms: the wall clock, used only to timestamp batches.
            beat_s: the heartbeat interval, which must be the same in the whole cluster.
            life: a random incarnation number below 2**62, new for each start, so that responses to requests from before
                a restart are not mistaken for current ones.
        """
        self.me = me
        self._beat_s = beat_s
        self._out = Outbox(me, self._received)
        self.replica = Replica(me, names, beat_s, self._out)
        self.admission = Admission(self.replica)
        self.removals = Removals(self.replica, self.admission)
        self.clocks = Clocks(clock_ms)
        self.rejoin = Rejoin(self.replica, self._out, life)
        self._leader = Leader(self.replica, self._out, self._timestamp_ms)
        self._service = Service(self.replica, self._leader, self._out, life)
        self._stopping = False
        self._rhythm = HeartbeatTimer(beat_s)
        self._mark_at_beat = 0
        self._progress_s = float("inf")
        leader = self._leader
        service = self._service
        follower = Follower(self.replica, leader, service, self._out)
        self._handlers: dict[type, Callable[[str, Any], None]] = {
            msg.Prepare: follower.on_prepare,
            msg.Accept: follower.on_accept,
            msg.Decided: follower.on_decided,
            msg.Want: follower.on_want,
            msg.Chosen: follower.on_chosen,
            Snapshot: follower.on_snapshot,
            msg.Promise: leader.on_promise,
            msg.Refuse: leader.on_refuse,
            msg.Accepted: leader.on_accepted,
            msg.Submit: service.on_submit,
            msg.Expected: service.on_expected,
            msg.AskMark: service.on_ask_mark,
            msg.MarkIs: service.on_mark_is,
            msg.Confirm: service.on_confirm,
            msg.Confirmed: service.on_confirmed,
            msg.Beat: self._on_beat,
            msg.Beaten: self._on_beaten,
            msg.Recalled: self.rejoin.on_recalled,
            msg.TakeOver: self._on_take_over,
            msg.Reconfigure: leader.on_reconfigure,
        }

    # --- driver interface ---------------------------------------------------------------------------------------------

    def restore(self, records: Iterable[ev.Record]) -> Iterator[ev.Deliver | ev.Load]:
        """Rebuild this member's state from the records of its write-ahead log. Call this before any other method.

        Yield the snapshots (`Load`) and committed messages (`Deliver`) from which the application rebuilds its own
        state.
        """
        acceptor = self.replica.acceptor
        for record in records:
            if type(record) is ev.Checkpoint:
                self.replica.state.load(record.snapshot)
                yield ev.Load(record.snapshot)
            for _ in acceptor.restore(record):
                self.replica.advance()
                yield from (action for action in self._out.take(0, 0.0) if type(action) is ev.Deliver)
        self._out.restored(acceptor.mark)

    def handle(self, event: ev.Event, now_s: float) -> list[ev.Action]:
        """Process one event, and return the actions (such as sends and disk writes) for the caller to execute in order.

        Args:
            event: what happened, such as a received message, a client's submission or a completed disk write.
            now_s: the monotonic time.
        """
        self.replica.now_s = now_s
        if type(event) is ev.Arriving:
            self.replica.election.still_there(event.member)
            return []
        if type(event) is not ev.Received or type(event.message) not in (msg.Beat, msg.Beaten):
            self._rhythm.stir()
        if type(event) is ev.Received:
            screened = self.admission.screen(event.member, event.message)
            if isinstance(screened, ev.Rejected):
                self._out.act(screened)
            else:
                self._received(event.member, screened)
        elif type(event) is ev.Synced:
            self._out.synced(event.token, now_s)
        elif type(event) is ev.Submitted:
            self._service.submit(event.messages)
        else:
            self._handle_rare(event)
        return self._actions()

    def _handle_rare(self, event: ev.Event) -> None:
        match event:
            case ev.Read(query):
                self._service.read(query)
            case ev.Linked(member, reader):
                self.replica.links.setdefault(member)
                left_out = self.replica.left_out
                name = name_of(member)
                (left_out.add if reader or name in self.replica.readers else left_out.discard)(name)
            case ev.LeftOut(name):
                self.replica.left_out.add(name)
            case ev.Compact():
                self.replica.compact()
            case ev.DiskFull(full):
                self.replica.disk_is_full = full
            case ev.Unlinked(member):
                self.replica.links.pop(member, None)
                self.replica.marks.pop(member, None)
                self.replica.synced_marks.pop(member, None)
                self.replica.round_trips.forget(member)
                self.clocks.report(member, 0, self.replica.now_s)
            case ev.Verify(strict):
                self.rejoin.begin(strict=strict)
            case ev.Change(voters, remove, readmit):
                request = msg.Reconfigure(tuple(voters), remove, readmit)
                self._out.tell(self.replica.election.leader.member or self.me, request)
            case ev.Stopping():
                self._stopping = True
                self._leader.hand_over()

    def deadline(self) -> float:
        """Return the monotonic time at which the next heartbeat is due, and `expire` must be called.

        Handling any event may change this time.
        """
        return self._rhythm.deadline()

    def expire(self, now_s: float) -> list[ev.Action]:
        """Handle a timer event: run the periodic heartbeat and leader election if they are due.

        Return the actions that the caller must execute, such as messages to send.
        """
        self.replica.now_s = now_s
        if now_s >= self.deadline():
            self._beat()
        return self._actions()

    @property
    def leads(self) -> bool:
        """Whether this member believes that it is the leader: a quorum of voters has promised to follow its ballot."""
        return self._leader.leads()

    def commits_are_stalled(self, timeout_s: float) -> bool:
        """Return whether local messages have waited for `timeout_s` without any commit, despite a majority."""
        return self.replica.now_s > self._progress_s + timeout_s

    def disk_is_stalled(self, timeout_s: float) -> bool:
        """Return whether a disk write has been pending for `timeout_s`."""
        return self._out.disk_is_stuck(self.replica.now_s, timeout_s)

    # --- routing ------------------------------------------------------------------------------------------------------

    def _received(self, sender: str, message: msg.Message) -> None:
        if type(message) is msg.Accepted:
            self.rejoin.saw(sender, message.ballot, message.last)
        elif type(message) is msg.Promise:
            self.rejoin.saw(sender, message.ballot, 0)
        elif self.rejoin.token:
            if type(message) is msg.Accept:
                message = msg.Decided(message.ballot, message.mark)
            elif type(message) in (msg.Prepare, msg.Confirm):
                return
        self._handlers[type(message)](sender, message)

    def _timestamp_ms(self) -> int:
        return self.clocks.timestamp_ms(self.replica.voters(), self.replica.now_s)

    def _actions(self) -> list[ev.Action]:
        if self.rejoin.token:
            self._leader.resign()
            self.rejoin.try_to_finish()
        self._leader.propose()
        self._service.answer_reads()
        return self._out.take(self.replica.acceptor.mark, self.replica.now_s)

    # --- leader election ----------------------------------------------------------------------------------------------

    def _is_eligible(self) -> bool:
        """Return whether this member may be the leader.

        It must be able to vote, and must not be shutting down. Its disk must be neither full nor stalled. Its log must
        be at most `AHEAD_MAX` entries behind that of any other member.
        """
        replica = self.replica
        stuck = replica.disk_is_full or not self._leader.check_disk(STUCK_BEATS * self._beat_s)
        behind = max(replica.marks.values(), default=0) - replica.acceptor.mark
        unable = self._stopping or stuck or self.rejoin.token
        return not (unable or behind > (AHEAD_MAX if replica.state.configuration else 0))

    def _beat(self) -> None:
        election = self.replica.election
        round_trips = self.replica.round_trips
        self.rejoin.beat()
        followed = election.leader
        willing = self._is_eligible()
        stands = election.end_round(
            self.replica.voters(), willing, abstains=bool(self.rejoin.token), timeout_rounds=self._timeout_rounds
        )
        self.admission.beat()
        self._leader.resign_below(election.leader)
        if stands:
            self._leader.stand()
        elif self._leader.proposer is not None:
            self._leader.repeat()
        elif election.leader == election.candidate and willing:
            self._leader.stand_higher()
        self._service.repeat(election.leader != followed)
        if self._mark_at_beat < self.replica.acceptor.mark or not (election.reaches and self._service.has_pending()):
            self._progress_s = self.replica.now_s
        self._mark_at_beat = self.replica.acceptor.mark
        self._out.note(self._mark_at_beat)
        if not self._out.is_idle() or election.leader != followed:
            self._rhythm.stir()
        asked = [member for member in dict.fromkeys((*self.replica.voters(), *self.replica.links)) if member != self.me]
        has_leader = election.reaches and election.leader.member in (self.me, *self.replica.links)
        awaited = self.replica.links if has_leader else asked  # a voter that reconnects restores the normal rate
        self._rhythm.beat(self.replica.now_s, awaited, min(map(round_trips.least_s, election.heard), default=0.0))
        round_trips.asked(election.round, self.replica.now_s)
        missing = self.rejoin.missing()
        for member in asked:
            self._out.tell(member, msg.Beat(election.round, self.rejoin.token if member in missing else 0))

    def _timeout_rounds(self, member: str) -> int:
        return rounds_until_timeout(self.replica.round_trips.latest_s(member), self._rhythm.interval_s)

    def _on_beat(self, sender: str, message: msg.Beat) -> None:
        election = self.replica.election
        state = self.replica.state
        mark = self.replica.acceptor.mark
        able = election.reaches and self._is_eligible()
        progress = (message.round, election.candidate, able, mark, state.number, state.digest)
        beaten = msg.Beaten(*progress, self.clocks.own_ms(), *self.rejoin.seen(sender), bool(self.rejoin.token))
        self._out.tell(sender, beaten._replace(unsynced=max(0, mark - self.replica.synced_mark)))
        if message.recall:
            self.rejoin.respond(sender, message.recall)

    def _on_beaten(self, sender: str, message: msg.Beaten) -> None:
        replica = self.replica
        replica.election.answered(sender, message)
        replica.round_trips.answered(sender, message.round, replica.now_s)
        replica.marks[sender] = message.mark
        replica.synced_marks[sender] = message.mark - message.unsynced
        self.clocks.report(sender, message.time_ms, replica.now_s)
        self.rejoin.on_beaten(sender, message)
        if message.able and (message.round, message.mark) == (replica.election.round, replica.acceptor.mark):
            self._rhythm.answered(sender)
        if replica.state.differs(message.number, message.digest):
            self._out.act(ev.Diverged(sender, message.number))
        if message.mark > replica.acceptor.mark == self._mark_at_beat:
            if not self._leader_is_slower_than(sender):  # or the entries are probably queued at the leader
                replica.want(sender)
        elif message.mark < replica.acceptor.mark and self._leader.proposer is not None:
            self._out.tell(sender, msg.Decided(self._leader.proposer.ballot, replica.acceptor.mark))

    def _leader_is_slower_than(self, member: str) -> bool:
        """Return whether the leader responds, but has not yet answered a heartbeat that `member` has answered."""
        election = self.replica.election
        passed_s = self.replica.round_trips.passed_s
        return election.leader.member in election.heard and passed_s(election.leader.member) < passed_s(member)

    def _on_take_over(self, sender: str, message: msg.TakeOver) -> None:
        if self.me in self.replica.voters() and self._is_eligible():
            self._leader.stand()

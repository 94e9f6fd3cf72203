"""Rollback protection (R11): a member whose journal may be an old copy abstains until it has recovered its votes.

It recovers them from the other voters. That works because every counted promise or vote is also on another voter's
disk: the leader that counted it has a copy.
"""

from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.ballot import NO_BALLOT, Ballot
from rmb_peer.px.core.events import RolledBack, Verified
from rmb_peer.px.core.outbox import Outbox
from rmb_peer.px.core.replica import Replica

GRACE_BEATS = 10
"""Heartbeat intervals for which a member waits for the other voters' Paxos state before it resumes voting.

The member needs that state to check whether its journal is an old copy that lacks votes. If it already has evidence of
lost votes, it waits without limit.
"""

_NOTHING_SEEN = (NO_BALLOT, 0)


class Rejoin:
    """Detects and repairs a rollback: a member has started from an old copy of its journal, and so has lost votes.

    Each member records the votes that it sees from the others. A member that has lost votes recovers them from the
    other voters.

    Attributes:
        token: the id of the running check of this member's journal; 0 if there is none. The member does not vote during
            a check.
        strict: a rollback is suspected, so every voter must respond.
    """

    def __init__(self, replica: Replica, outbox: Outbox, life: int) -> None:
        self.token = 0
        self.strict = False
        self._replica = replica
        self._out = outbox
        self._last_token = life
        self._beats = 0
        self._responses: dict[str, msg.Recalled] = {}
        self._seen: dict[str, tuple[Ballot, int]] = {}
        self._handled: dict[str, tuple[Ballot, int]] = {}

    # --- for other members --------------------------------------------------------------------------------------------

    def saw(self, member: str, ballot: Ballot, slot: int) -> None:
        """Record the highest ballot and log slot that another member is seen to have voted for.

        Heartbeat responses report them back to that member, so that it notices if its journal has lost votes.
        """
        known_ballot, known_slot = self._seen.get(member, _NOTHING_SEEN)
        if member in self._seen or member in self._replica.voters():
            self._seen[member] = (max(ballot, known_ballot), max(slot, known_slot))

    def seen(self, member: str) -> tuple[Ballot, int]:
        """Return the highest ballot and slot that this process has seen `member` vote for since the process started."""
        return self._seen.get(member, _NOTHING_SEEN)

    def respond(self, member: str, token: int) -> None:
        """Answer a member that is checking whether its own journal has lost votes.

        The answer holds this member's promised ballot and accepted entries, and is sent once that state is durable.
        `token` is the id of the request.
        """
        acceptor = self._replica.acceptor
        self._out.answer(member, msg.Recalled(token, acceptor.promised, acceptor.mark, acceptor.open()))

    # --- for this member ----------------------------------------------------------------------------------------------

    def begin(self, *, strict: bool) -> None:
        """Start checking whether the journal is an old copy: stop voting, and query the other voters' Paxos state.

        With `strict`, every voter must respond. Do nothing while the cluster has no initial set of voters; rule R9 in
        DESIGN.md covers that case.
        """
        if self._replica.state.configuration is not None:
            if not self.token:
                self.token = self._last_token = self._last_token + 1
                self._beats = 0
            self.strict |= strict
            self.try_to_finish()

    def missing(self) -> list[str]:
        """Return the voters that have not yet sent the Paxos state from which this member recovers lost votes."""
        replica = self._replica
        return [voter for voter in replica.voters() if self.token and voter not in (replica.me, *self._responses)]

    def beat(self) -> None:
        """Advance the journal rollback check by one heartbeat, and resume voting if the check can now finish.

        The check waits for the other voters to send their Paxos state.
        """
        self._beats += 1
        self.try_to_finish()

    def on_beaten(self, sender: str, message: msg.Beaten) -> None:
        """Check a heartbeat response for signs that this member's journal was rolled back to an older copy.

        The response reports which votes the sender has seen from this member. If the journal lacks one of them, stop
        voting until every voter has sent its Paxos state.
        """
        replica = self._replica
        seen = (message.seen_ballot, message.seen_slot)
        if replica.state.configuration is None or sender not in replica.voters():
            return
        forgot = message.seen_ballot > replica.acceptor.promised or message.seen_slot > replica.acceptor.last_slot()
        if forgot and self._handled.get(sender) != seen:
            self._handled[sender] = seen
            self._out.act(RolledBack(sender))
            self.begin(strict=True)

    def on_recalled(self, sender: str, message: msg.Recalled) -> None:
        """Record a voter's Paxos state, from which this member can recover votes that its journal has lost.

        If that voter has committed more of the log, request the missing entries from it.
        """
        if self.token and message.token == self.token and sender in self._replica.voters():
            self._responses.setdefault(sender, message)
            if message.mark > self._replica.acceptor.mark:
                self._replica.want(sender)

    def try_to_finish(self) -> None:
        """Resume voting if the other voters have sent their Paxos state and this member has caught up with their logs.

        First copy those voters' promises and accepted entries to the local journal. This restores any votes that the
        journal has lost by being an old copy.
        """
        replica = self._replica
        acceptor = self._replica.acceptor
        if not self.token or (self.missing() and (self.strict or self._beats <= GRACE_BEATS)):
            return
        ahead = {member for member, response in self._responses.items() if response.mark > acceptor.mark}
        if ahead and (self.strict or self._beats <= GRACE_BEATS or ahead & replica.election.heard):
            return
        for response in self._responses.values():
            self._out.write(acceptor.promise(response.promised) or ())
        for member, response in self._responses.items():
            if member not in ahead:
                self._out.write(acceptor.adopt(response.accepted))
        if self.strict:
            self._out.act(Verified())
        self.token = 0
        self.strict = False
        self._responses = {}

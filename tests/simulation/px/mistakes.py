"""Rules of the core, each left out: what the simulator must find, or it proves nothing."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from rmb_peer.px.core import leader, proposer, replica
from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.acceptor import Acceptor
from rmb_peer.px.core.ballot import NO_BALLOT
from rmb_peer.px.core.clients import Clients
from rmb_peer.px.core.events import Checkpoint
from rmb_peer.px.core.outbox import Outbox
from rmb_peer.px.core.quorum import Votes, is_majority
from rmb_peer.px.core.replica import Replica
from tests.simulation.px import node


def early(*kinds: type, own: bool = False):
    """These messages leave before the disk has what they claim; `own`: only those to ourselves."""
    answer = Outbox.answer

    def too_early(self, member, message) -> None:
        if type(message) in kinds and (member == self._me) == own:
            self.tell(member, message)
        else:
            answer(self, member, message)

    return patch.object(Outbox, "answer", too_early)


def any_ballot_is_good(self, slot, ballot) -> bool:
    return slot in self._slots


def accept_below(accept):
    def accepts(self, ballot, slot, entry):
        promised, self.promised = self.promised, min(self.promised, ballot)
        records = accept(self, ballot, slot, entry)
        self.promised = max(promised, ballot)
        return records

    return accepts


def forget_promises(restore):
    def forgets(self, record):
        yield from restore(self, record)
        self.promised = NO_BALLOT

    return forgets


def old_voters(voters):
    def counts(self):
        """Whoever voted when the leader began."""
        if getattr(self, "began", None) != (self.election.leader, self.state.configuration is None):
            self.began = (self.election.leader, self.state.configuration is None)
            self.voted = voters(self)
        return self.voted

    return counts


def checkpoint_with(**fields):
    return patch.object(replica, "Checkpoint", lambda *given, **more: Checkpoint(*given, **more)._replace(**fields))


def ignore_marks(promise):
    return lambda self, member, message: promise(self, member, message._replace(mark=0))


MISTAKES = {
    "R8: a leader proposes where a promise says nothing": lambda: patch.object(
        proposer.Proposer, "promise", ignore_marks(proposer.Proposer.promise)
    ),
    "R10: a snapshot forgets the promise": lambda: checkpoint_with(promised=NO_BALLOT),
    "R10: a snapshot forgets the clients": lambda: patch.object(Clients, "receipts", lambda _: ()),
    "R10: a snapshot forgets what is accepted above it": lambda: checkpoint_with(accepted=()),
    "R5: a mark is believed without comparing ballots": lambda: patch.object(Acceptor, "is_chosen", any_ballot_is_good),
    "R9: a member whose disk was lost goes on voting": lambda: patch.object(node, "member_id", lambda name, _: name),
    "R9: a majority founds the cluster": lambda: patch.object(leader, "everyone", is_majority_of_names),
    "R4: the leader counts its own vote before it is on the disk": lambda: early(msg.Accepted, own=True),
    "disk first: answers leave before the sync": lambda: early(msg.Accepted, msg.Promise),
    "R2: entries are accepted below the promised ballot": lambda: patch.object(
        Acceptor, "accept", accept_below(Acceptor.accept)
    ),
    "R7: no barrier": lambda: patch.object(proposer.Proposer, "barrier", lambda _: False),
    "R7: the new part of the log still counts the old configuration": lambda: patch.object(
        Replica, "voters", old_voters(Replica.voters)
    ),
    "R1: a restart forgets the promised ballot": lambda: patch.object(
        Acceptor, "restore", forget_promises(Acceptor.restore)
    ),
    "R3: any reported entry instead of the one with the highest ballot": lambda: patch.object(
        proposer, "higher", lambda one, _: one
    ),
    "R5: a leader tells a mark above what it proposed in vain": lambda: patch.object(
        leader.Leader, "learned", lambda *_: None
    ),
    "R6: the own promise counts before it is on the disk": lambda: early(msg.Promise, own=True),
    "R6: prepare leaves before the own promise is on the disk": lambda: early(msg.Prepare),
    "R4: votes for one slot are added up across ballots": lambda: patch.object(
        Votes, "add", lambda self, member, _: self.members.add(member)
    ),
}


def is_majority_of_names(names, members) -> bool:
    return is_majority(names, {member.partition("#")[0] for member in members})


@contextmanager
def without(rule: str) -> Iterator[None]:
    """The core with one mistake."""
    with MISTAKES[rule]():
        yield

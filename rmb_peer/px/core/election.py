"""Who should lead: a matter of connections alone (after the ballot leader election of Omni-Paxos, EuroSys 2023).

Every beat each member asks all voters. They answer with the ballot under which they lead or would lead, and whether a
majority answered *them*. The highest such ballot leads. Safety never depends on this.
"""

from collections.abc import Collection, Set

from rmb_peer.px.core.ballot import NO_BALLOT, Ballot
from rmb_peer.px.core.messages import Beaten
from rmb_peer.px.core.quorum import is_majority

PATIENCE = 3
"""Who has answered none of so many rounds is gone: on a busy machine every process pauses for a tenth of a second."""


class Election:
    """What one member knows of the others' connections.

    Attributes:
        candidate: the ballot with which this member leads or would lead.
        leader: the ballot that it follows.
        round: number of the current round of questions.
        reaches: a majority answered lately.
        heard: who answered lately.
    """

    def __init__(self, me: str) -> None:
        self._me = me
        self._answers: dict[str, Beaten] = {}
        self.candidate = Ballot(0, me)
        self.leader = NO_BALLOT
        self.round = 0
        self.reaches = False
        self.heard: Set[str] = frozenset()

    def answered(self, member: str, beaten: Beaten) -> None:
        """A member has answered."""
        self._answers[member] = beaten

    def stands(self, ballot: Ballot) -> None:
        """A member has begun to lead since its last answer: nobody else needs to stand."""
        answer = self._answers.get(ballot.member)
        if answer is not None and answer.candidate < ballot:
            self._answers[ballot.member] = answer._replace(candidate=ballot)

    def end_round(self, voters: Collection[str], willing: bool, *, abstains: bool = False) -> bool:
        """Judge the answers and begin the next round. Returns whether this member should stand now."""
        answers = {member: beaten for member, beaten in self._answers.items() if beaten.round > self.round - PATIENCE}
        self._answers = answers.copy()
        self.round += 1
        self.heard = answers.keys()
        voting = {member for member, answer in answers.items() if not answer.abstains}
        reached, self.reaches = self.reaches, is_majority(voters, voting if abstains else {self._me, *voting})
        able = [answer.candidate for member, answer in answers.items() if answer.able and member in voters]
        if not self.reaches:
            self.leader = max([self.leader, *able])  # we cannot judge who is gone, only hear who came
            return False
        standing = willing and reached and self._me in voters  # others had a round to hear that we can lead
        top = max([*able, self.candidate] if standing else able, default=NO_BALLOT)
        if top > self.leader:
            self.leader = top
            return top == self.candidate
        if top < self.leader and standing:
            self.rise(self.leader)
        return False

    def rise(self, above: Ballot) -> None:
        """Stand with a higher number in the next round."""
        self.candidate = Ballot(max(above.number, self.candidate.number) + 1, self._me)

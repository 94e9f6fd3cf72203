"""Leader election based on connectivity alone (the ballot leader election of Omni-Paxos, EuroSys 2023).

On every heartbeat, each member polls all voters. Each voter responds with its candidate ballot and with whether it can
reach a quorum itself. The highest ballot among the quorum-connected voters leads. Safety never depends on the election.
"""

from collections.abc import Callable, Collection, Set

from rmb_peer.px.core.ballot import NO_BALLOT, Ballot
from rmb_peer.px.core.messages import Beaten
from rmb_peer.px.core.quorum import is_majority

TIMEOUT_ROUNDS = 3
"""Number of missed heartbeat rounds after which a member counts as unreachable.

Several rounds are allowed because a busy machine may stall a healthy process for 0.1 s.
"""

TIMEOUT_ROUND_TRIPS = 4
TIMEOUT_S_MAX = 10.0
"""How long a silent member on a slow link still counts as reachable.

The time is `TIMEOUT_ROUND_TRIPS` measured round trips, but at most `TIMEOUT_S_MAX` seconds. It allows for a lost
packet, which stalls a connection for one or two round trips.
"""


class Election:
    """One member's leader election state.

    Attributes:
        candidate: the ballot with which this member leads or would lead.
        leader: the ballot that this member follows.
        round: the number of the current heartbeat round.
        reaches: whether a quorum has responded recently.
        heard: the members that have responded recently.
    """

    def __init__(self, me: str) -> None:
        self._me = me
        self._answers: dict[str, Beaten] = {}
        self._heard_in: dict[str, int] = {}
        self.candidate = Ballot(0, me)
        self.leader = NO_BALLOT
        self.round = 0
        self.reaches = False
        self.heard: Set[str] = frozenset()

    def answered(self, member: str, beaten: Beaten) -> None:
        """Record `beaten`, the response of `member` to this member's heartbeat, for the next evaluation of who should
        lead.
        """
        self._answers[member] = beaten
        self._heard_in[member] = self.round

    def still_there(self, member: str) -> None:
        """Keep counting `member` as reachable, because data from it is still arriving.

        Its last heartbeat response stays valid, since newer responses may be queued behind that data.
        """
        if member in self._answers:
            self._heard_in[member] = self.round

    def stands(self, ballot: Ballot) -> None:
        """Record that a member has started to lead with `ballot`, so that this member does not campaign too."""
        answer = self._answers.get(ballot.member)
        if answer is not None and answer.candidate < ballot:
            self._answers[ballot.member] = answer._replace(candidate=ballot)

    def end_round(
        self,
        voters: Collection[str],
        willing: bool,
        *,
        abstains: bool = False,
        timeout_rounds: Callable[[str], int] = lambda member: TIMEOUT_ROUNDS,
    ) -> bool:
        """Evaluate the heartbeat responses and start the next round. Return whether this member should campaign now.

        Args:
            voters: the names of the voting members.
            willing: whether this member is prepared to become the leader.
            abstains: whether this member currently does not vote, and so does not count towards the quorum.
            timeout_rounds: returns the number of silent rounds after which a member counts as unreachable.
        """
        self._heard_in = {one: last for one, last in self._heard_in.items() if last > self.round - timeout_rounds(one)}
        answers = {member: self._answers[member] for member in self._heard_in}
        self._answers = answers.copy()
        self.round += 1
        self.heard = answers.keys()
        voting = {member for member, answer in answers.items() if not answer.abstains}
        reached, self.reaches = self.reaches, is_majority(voters, voting if abstains else {self._me, *voting})
        able = [answer.candidate for member, answer in answers.items() if answer.able and member in voters]
        if not self.reaches:
            self.leader = max([self.leader, *able])  # without a quorum, only accept higher leaders
            return False
        standing = willing and reached and self._me in voters  # peers had one round to learn that this member can lead
        top = max([*able, self.candidate] if standing else able, default=NO_BALLOT)
        if top > self.leader:
            self.leader = top
            return top == self.candidate
        if top < self.leader and standing:
            self.rise(self.leader)
        return False

    def rise(self, above: Ballot) -> None:
        """Choose a ballot higher than `above` as the one with which this member stands in the next leader election."""
        self.candidate = Ballot(max(above.number, self.candidate.number) + 1, self._me)


def rounds_until_timeout(round_trip_s: float, interval_s: float) -> int:
    """Return the number of missed heartbeat rounds after which a member counts as unreachable.

    `interval_s` is the length of a round. A member with a long round-trip time (`round_trip_s`) is allowed more rounds.
    """
    slack_s = min(TIMEOUT_ROUND_TRIPS * round_trip_s, TIMEOUT_S_MAX)
    return TIMEOUT_ROUNDS + max(0, int(slack_s / interval_s) - 1)

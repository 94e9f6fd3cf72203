"""Planning of changes to the set of voters.

New voters must catch up with the log first, so that a change cannot leave the cluster without a quorum.
"""

from collections.abc import Iterable

from rmb_peer.px.core.acceptor import AHEAD_MAX
from rmb_peer.px.core.entries import Configuration, name_of
from rmb_peer.px.core.quorum import is_majority
from rmb_peer.px.core.replica import Replica

FAR_SLOTS = 8 * AHEAD_MAX

WISH_S = 5.0
"""Seconds after which a member's request to change the voters expires, unless the member repeats it.

Only unexpired requests count when a change needs requests from a majority.
"""


class Membership:
    """The leader's planner of changes to the set of voters.

    It plans a change when an operator requests one, or when a member returns with an empty disk.

    Attributes:
        change: the configuration to propose as soon as no other proposal is in flight.
        spared: members that get no proposals, because they are too far behind and the quorum does not need them.
    """

    def __init__(self, replica: Replica) -> None:
        self.change: Configuration | None = None
        self._replica = replica
        self._marks_at_beats = (0, 0)
        self.spared: set[str] = set()
        self._requests: dict[str, tuple[frozenset[str], float]] = {}

    def keeps_up(self, member: str) -> bool:
        """Return whether a member's last reported commit index is close to the leader's."""
        mark = self._replica.marks.get(member)
        return member == self._replica.me or (mark is not None and mark >= self._marks_at_beats[0] - AHEAD_MAX)

    def wish(self, member: str, voters: frozenset[str]) -> None:
        """Record a member's request to change the voters to `voters`, and plan the change.

        If `changes_need_majority` is set, wait until a majority of the current voters has requested the same set.
        """
        replica = self._replica
        self._requests = {one: wish for one, wish in self._requests.items() if replica.now_s < wish[1]}
        self._requests[member] = (voters, replica.now_s + WISH_S)
        agreeing = {one for one, (wanted, _) in self._requests.items() if wanted == voters}
        if not replica.changes_need_majority or is_majority(replica.voters(), agreeing):
            self._plan(voters)

    def _plan(self, voters: Iterable[str], invited: Iterable[str] = ()) -> None:
        """Schedule a change of the voting members to `voters`.

        The request is dropped unless every newly added voter, and a majority of `voters`, has nearly caught up with the
        leader's log. `invited` are the members that a disaster recovery has invited to become voters later.
        """
        wanted = Configuration(tuple(sorted(set(voters))), tuple(sorted(invited)))
        able = set(filter(self.keeps_up, wanted.voters))
        new = set(wanted.voters).difference(self._replica.voters())
        if new <= able and is_majority(wanted.voters, able) and wanted != self._replica.state.configuration:
            self.change = wanted

    def beat(self) -> None:
        """Run the leader's membership checks; called on every heartbeat.

        Update `spared`, the members that are too far behind to be sent proposals. Also schedule the promotion of a
        connected member to voter in two cases: it is a voter that has returned with an empty disk, or a disaster
        recovery invited it.
        """
        replica, configuration = self._replica, self._replica.state.configuration
        self._marks_at_beats = (self._marks_at_beats[1], replica.acceptor.mark)
        least, heard = self._marks_at_beats[0] - FAR_SLOTS, replica.election.heard
        behind = {member for member in heard if replica.marks.get(member, least) < least}
        self.spared = behind if is_majority(replica.voters(), {replica.me, *heard} - behind) else set()
        if configuration is None:
            return
        for member in replica.links:
            name = name_of(member)
            if self.change is None and member not in configuration.voters and name not in replica.left_out:
                lost = {voter for voter in configuration.voters if name_of(voter) == name}.difference(replica.links)
                if lost or name in configuration.invited:
                    self._plan({*configuration.voters, member} - lost, set(configuration.invited) - {name})

"""Planning of changes to the set of voters.

New voters must catch up with the log first, so that a change cannot leave the cluster without a quorum.
"""

from collections.abc import Iterable

from rmb_peer.px.core.acceptor import AHEAD_MAX
from rmb_peer.px.core.entries import Configuration, name_of
from rmb_peer.px.core.quorum import is_majority
from rmb_peer.px.core.replica import Replica

FAR_SLOTS = 8 * AHEAD_MAX

REMOVED_MAX = 8192
"""Maximum number of removed names, which keeps a configuration within the limits of the message parser."""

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
        self._requests: dict[str, tuple[Configuration, float]] = {}

    def keeps_up(self, member: str) -> bool:
        """Return whether a member's last reported commit index is close to the leader's."""
        mark = self._replica.marks.get(member)
        return member == self._replica.me or (mark is not None and mark >= self._marks_at_beats[0] - AHEAD_MAX)

    def wish(
        self, member: str, voters: frozenset[str], remove: Iterable[str] = (), readmit: Iterable[str] = ()
    ) -> None:
        """Record a member's request to change the voters to `voters`, and plan the change.

        The other voters and the names in `remove` are removed. A request with `readmit` invites those removed names
        again, and keeps the current voters.

        If `changes_need_majority` is set, wait until a majority of the current voters has requested the same change.
        """
        replica = self._replica
        wanted = self._requested(voters, set(remove), set(readmit))
        self._requests = {one: wish for one, wish in self._requests.items() if replica.now_s < wish[1]}
        self._requests[member] = (wanted, replica.now_s + WISH_S)
        agreeing = {one for one, (requested, _) in self._requests.items() if requested == wanted}
        is_allowed = not replica.changes_need_majority or is_majority(replica.voters(), agreeing)
        if is_allowed and len(wanted.removed or ()) <= REMOVED_MAX:
            self._plan(wanted)

    def _requested(self, voters: frozenset[str], remove: set[str], readmit: set[str]) -> Configuration:
        """Return the configuration that a request leads to. A request for other voters ends earlier invitations."""
        current = self._replica.state.configuration or Configuration(())
        if readmit:  # a late duplicate must not drop the member that has become a voter since
            voters = frozenset(current.voters)
        removed = set(current.removed or ())
        invited = (readmit & removed).union(current.invited if voters == set(current.voters) else ())
        plain = Configuration(tuple(sorted(voters)), tuple(sorted(invited)))
        wanted = plain.removing((removed - readmit) | remove | current.voter_names())
        return wanted if wanted.removed or current.removed is not None else plain

    def _plan(self, wanted: Configuration) -> None:
        """Schedule a change to the configuration `wanted`.

        The request is dropped unless every newly added voter, and a majority of all its voters, has nearly caught up
        with the leader's log.
        """
        able = set(filter(self.keeps_up, wanted.voters))
        new = set(wanted.voters).difference(self._replica.voters())
        if new <= able and is_majority(wanted.voters, able) and wanted != self._replica.state.configuration:
            self.change = wanted

    def beat(self) -> None:
        """Run the leader's membership checks; called on every heartbeat.

        Update `spared`, the members that are too far behind to be sent proposals. Also schedule the promotion of a
        connected member to voter in two cases: it is a voter that has returned with an empty disk, or a disaster
        recovery or a readmission invited it.
        """
        replica = self._replica
        configuration = self._replica.state.configuration
        self._marks_at_beats = (self._marks_at_beats[1], replica.acceptor.mark)
        least = self._marks_at_beats[0] - FAR_SLOTS
        heard = replica.election.heard
        behind = {member for member in heard if replica.marks.get(member, least) < least}
        self.spared = behind if is_majority(replica.voters(), {replica.me, *heard} - behind) else set()
        if configuration is None:
            return
        for member in replica.links:
            name = name_of(member)
            if self.change is None and member not in configuration.voters and name not in replica.left_out:
                lost = {voter for voter in configuration.voters if name_of(voter) == name}.difference(replica.links)
                if lost or name in configuration.invited:
                    voters = tuple(sorted({*configuration.voters, member} - lost))
                    invited = tuple(sorted(set(configuration.invited) - {name}))
                    self._plan(Configuration(voters, invited, removed=configuration.removed))

"""Majority quorums. All vote counting is done in this module."""

from collections.abc import Collection, Set

from rmb_peer.px.core.ballot import Ballot
from rmb_peer.px.core.entries import name_of


def is_majority(voters: Collection[str], members: Set[str]) -> bool:
    """Return whether `members` includes more than half of `voters`."""
    return 2 * sum(map(members.__contains__, voters)) > len(voters)


def everyone(names: Set[str], members: Set[str]) -> bool:
    """Return whether every member named in `names` is present in `members`, a set of member ids.

    An id combines a name with the id of a data directory. Starting a new cluster needs all members, not just a majority
    (DESIGN.md, R9).
    """
    return names <= {name_of(member) for member in members}


class Votes:
    """The votes for one proposal: the members that have accepted it.

    A proposal is for one log position and one ballot (a leader's term). Votes in other ballots do not count (R4).
    """

    __slots__ = ("_ballot", "members")

    def __init__(self, ballot: Ballot) -> None:
        self._ballot = ballot
        self.members: set[str] = set()

    def add(self, member: str, ballot: Ballot) -> None:
        """Count a member's vote if it is for this ballot."""
        if ballot == self._ballot:
            self.members.add(member)

"""Majorities. Nothing else counts votes."""

from collections.abc import Collection, Set

from rmb_peer.px.core.ballot import Ballot
from rmb_peer.px.core.entries import name_of


def is_majority(voters: Collection[str], members: Set[str]) -> bool:
    """Whether more than half of the voters are among these members."""
    return 2 * sum(map(members.__contains__, voters)) > len(voters)


def everyone(names: Set[str], members: Set[str]) -> bool:
    """Whether each of these names has a member here: who founds a cluster needs all, not a majority (R9)."""
    return names <= {name_of(member) for member in members}


class Votes:
    """Who has accepted the proposal for one slot in one ballot. Votes of another ballot do not count (R4)."""

    __slots__ = ("_ballot", "members")

    def __init__(self, ballot: Ballot) -> None:
        self._ballot = ballot
        self.members: set[str] = set()

    def add(self, member: str, ballot: Ballot) -> None:
        """A member says that it has accepted in this ballot."""
        if ballot == self._ballot:
            self.members.add(member)

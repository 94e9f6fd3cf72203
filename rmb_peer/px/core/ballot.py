"""Paxos ballots (proposal numbers)."""

from typing import NamedTuple


class Ballot(NamedTuple):
    """A Paxos ballot, ordered by number and then by member id. A member uses each of its ballots only once (R6)."""

    number: int
    member: str


NO_BALLOT = Ballot(0, "")
"""The ballot that is lower than every other ballot."""

FINAL = Ballot(1 << 62, "")
"""The ballot stored with entries that were learned as committed. It is higher than any proposal's ballot."""

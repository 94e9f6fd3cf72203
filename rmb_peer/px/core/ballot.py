"""Paxos ballots (proposal numbers)."""

from typing import NamedTuple


class Ballot(NamedTuple):
    """A Paxos ballot (proposal number), ordered by number and then by the id of the proposing member.

    A member uses each of its ballots only once (rule R6 in DESIGN.md).
    """

    number: int
    member: str


NO_BALLOT = Ballot(0, "")
"""The ballot that is lower than every other ballot."""

FINAL = Ballot(1 << 62, "")
"""The ballot (Paxos proposal number) stored with log entries that this member was told are already committed.

It is higher than the ballot of any real proposal.
"""

"""The Paxos proposer: the state of both phases for one ballot."""

from rmb_peer.px.core.ballot import Ballot
from rmb_peer.px.core.entries import Configuration, Entry, Nothing
from rmb_peer.px.core.messages import Promise, Report
from rmb_peer.px.core.quorum import Votes


class Proposal:
    """An entry that is proposed for a slot but not yet committed, with its votes.

    Attributes:
        sent_s, resent_s: when it was first sent, and when it was last sent again to each voter.
    """

    __slots__ = ("entry", "resent_s", "sent_s", "votes")

    def __init__(self, entry: Entry, ballot: Ballot, now_s: float) -> None:
        self.entry = entry
        self.votes = Votes(ballot)
        self.sent_s = now_s
        self.resent_s: dict[str, float] = {}


class Proposer:
    """The promises, proposals and votes collected for one ballot.

    Attributes:
        ballot: the ballot, which only this member uses, and only once.
        promised_by: the members that have promised the ballot.
        prepared_s: when each voter was last asked for its promise.
        catch_up: slots up to this one are committed and must be learned before anything is proposed (R8).
        open: the uncommitted proposals, by slot.
        next: the first slot without a proposal.
    """

    def __init__(self, ballot: Ballot, mark: int) -> None:
        self.ballot = ballot
        self.promised_by: set[str] = set()
        self.prepared_s: dict[str, float] = {}
        self.catch_up = mark
        self.open: dict[int, Proposal] = {}
        self.next = mark + 1
        self._reports: dict[int, Report] = {}
        self._last_reported = 0

    def promise(self, member: str, promise: Promise) -> None:
        """Record a member's promise (Paxos phase 1b), which also reports the entries that it accepted earlier.

        For each log slot, keep the reported entry with the highest ballot.
        """
        self.promised_by.add(member)
        self.catch_up = max(self.catch_up, promise.mark)
        for report in promise.accepted:
            known = self._reports.get(report.slot)
            self._reports[report.slot] = report if known is None else higher(known, report)
            self._last_reported = max(self._last_reported, report.slot)

    def is_bound(self) -> bool:
        """Return whether the leader must fill the next log slot even if no client messages are waiting.

        It must fill slot 1, which holds the initial voters. It must also fill every slot up to the highest one that a
        voter reported as accepted in Paxos phase 1.
        """
        return self.next <= (self._last_reported or 1)

    def found(self, slot: int) -> Entry | None:
        """Return the entry that Paxos obliges the leader to propose for a slot, or None if it is free to choose (R3).

        That is the highest-ballot entry reported in the promises, or a no-op for a hole below a reported slot.
        """
        report = self._reports.get(slot)
        if report is not None:
            return report.entry
        return Nothing() if slot < self._last_reported else None

    def propose(self, slot: int, entry: Entry, now_s: float) -> None:
        """Record that `entry` is proposed for `slot` in this ballot."""
        self.open[slot] = Proposal(entry, self.ballot, now_s)
        self.next = slot + 1
        self._reports.pop(slot, None)

    def accepted(self, member: str, ballot: Ballot, first: int, last: int) -> None:
        """Count a member's vote for the uncommitted proposals in the slots `first` to `last`."""
        for slot, proposal in self.open.items():
            if first <= slot <= last:
                proposal.votes.add(member, ballot)

    def barrier(self) -> bool:
        """Return whether a change of the voting members is proposed but not yet committed.

        Until it is committed, nothing may be proposed for later slots (DESIGN.md, R7).
        """
        return bool(self.open) and any(type(proposal.entry) is Configuration for proposal in self.open.values())

    def is_ready(self, mark: int) -> bool:
        """Return whether the commit index `mark` covers every slot that an earlier leader may have committed."""
        return mark >= max(self.catch_up, self._last_reported)


def higher(one: Report, other: Report) -> Report:
    """Of two members' reports of what they accepted for a slot, return the one with the higher ballot.

    Paxos requires a new leader to propose that report's entry (DESIGN.md, R3).
    """
    return max(one, other, key=lambda report: report.ballot)

"""One ballot of one member that leads or wants to: both phases of Paxos."""

from rmb_peer.px.core.ballot import Ballot
from rmb_peer.px.core.entries import Configuration, Entry, Nothing
from rmb_peer.px.core.messages import Promise, Report
from rmb_peer.px.core.quorum import Votes


class Proposal:
    """What was proposed for a slot and is not yet chosen."""

    __slots__ = ("entry", "sent_s", "votes")

    def __init__(self, entry: Entry, ballot: Ballot, now_s: float) -> None:
        self.entry = entry
        self.votes = Votes(ballot)
        self.sent_s = now_s


class Proposer:
    """What the members have said to this ballot.

    Attributes:
        ballot: used once, by this member.
        promised_by: who has promised it.
        catch_up: slots up to here are chosen and must be learned before anything is proposed (R8).
        open: proposals by slot.
        next: the first slot for which nothing was proposed yet.
    """

    def __init__(self, ballot: Ballot, mark: int) -> None:
        self.ballot = ballot
        self.promised_by: set[str] = set()
        self.catch_up = mark
        self.open: dict[int, Proposal] = {}
        self.next = mark + 1
        self._reports: dict[int, Report] = {}
        self._last_reported = 0

    def promise(self, member: str, promise: Promise) -> None:
        """A member has promised this ballot and says what it holds."""
        self.promised_by.add(member)
        self.catch_up = max(self.catch_up, promise.mark)
        for report in promise.accepted:
            known = self._reports.get(report.slot)
            self._reports[report.slot] = report if known is None else higher(known, report)
            self._last_reported = max(self._last_reported, report.slot)

    def is_bound(self) -> bool:
        """Whether the next slot may need a proposal that no client has asked for: a reported entry, or the founding."""
        return self.next <= (self._last_reported or 1)

    def found(self, slot: int) -> Entry | None:
        """What must be proposed for a slot; None if the leader is free to choose (R3)."""
        report = self._reports.get(slot)
        if report is not None:
            return report.entry
        return Nothing() if slot < self._last_reported else None

    def propose(self, slot: int, entry: Entry, now_s: float) -> None:
        """From now on this ballot stands for this entry in this slot."""
        self.open[slot] = Proposal(entry, self.ballot, now_s)
        self.next = slot + 1
        self._reports.pop(slot, None)

    def accepted(self, member: str, ballot: Ballot, first: int, last: int) -> None:
        """A member has these slots on its disk."""
        for slot, proposal in self.open.items():
            if first <= slot <= last:
                proposal.votes.add(member, ballot)

    def barrier(self) -> bool:
        """Whether a configuration is open: nothing may be proposed above it (R7)."""
        return bool(self.open) and any(type(proposal.entry) is Configuration for proposal in self.open.values())

    def is_ready(self, mark: int) -> bool:
        """Whether everything that an earlier leader may have had chosen is known up to this mark."""
        return mark >= max(self.catch_up, self._last_reported)


def higher(one: Report, other: Report) -> Report:
    """The report that binds the leader (R3)."""
    return max(one, other, key=lambda report: report.ballot)

"""Linearizable reads of the px log by the ReadIndex method, which needs no leader lease and no disk write.

The leader records its commit index and has a quorum confirm that it still leads. A read completes once the log is
applied up to that index. One such confirmation serves all waiting reads.
"""

from collections.abc import Collection

from rmb_peer.px.core.ballot import Ballot
from rmb_peer.px.core.quorum import is_majority


class ReadIndexRequests:
    """The leader's state for linearizable reads: members' pending requests for its commit index (ReadIndex).

    The leader responds only after a quorum has confirmed that it still leads.

    Attributes:
        ballot: requests are answered only within this ballot, because another member may lead between two ballots.
        round: a counter that identifies the current request for the quorum's confirmation.
    """

    def __init__(self, ballot: Ballot) -> None:
        self.ballot = ballot
        self.round = 0
        self._mark = 0
        self._next: dict[str, int] = {}
        self._asking: list[tuple[str, int]] = []
        self._confirmed: set[str] = set()

    def ask(self, member: str, token: int) -> None:
        """Queue a member's request for the commit index (ReadIndex), to be answered after the next leadership check.

        `token` is the id of the request. The request replaces any that is queued for the same member, because a member
        has only one in flight and retries that one.
        """
        self._next[member] = token

    def begin(self, mark: int) -> bool:
        """Start a leadership check for the queued reads, in which a quorum must confirm that this member still leads.

        Return False if no read is queued or a check is already in progress. `mark` is the current commit index.
        """
        if self._asking or not self._next:
            return False
        self._asking = list(self._next.items())
        self._next = {}
        self._confirmed.clear()
        self._mark = mark
        self.round += 1
        return True

    def under_way(self) -> bool:
        """Return whether the leader is waiting for a quorum to confirm its leadership, in order to answer reads."""
        return bool(self._asking)

    def confirmed(self, member: str, number: int, voters: Collection[str]) -> tuple[int, list[tuple[str, int]]] | None:
        """Count `member`'s confirmation that this member still leads; `number` identifies the check that it answers.

        Once a quorum of `voters` has confirmed, return the commit index at the start of the check, and the read
        requests to respond to as (member, request id) pairs. Otherwise return None.
        """
        if number != self.round or not self._asking:
            return None
        self._confirmed.add(member)
        if not is_majority(voters, self._confirmed):
            return None
        asked, self._asking = self._asking, []
        return self._mark, asked


class Readers:
    """A member's pending linearizable reads (ReadIndex).

    Each read waits for the leader to report its commit index, and then for this member to apply the log up to that
    index.

    Attributes:
        token: the id of the request to the leader that is in flight, which may be retransmitted.
    """

    def __init__(self, life: int) -> None:
        """Start with no pending reads, and number the ReadIndex requests to the leader from `life` on.

        `life` is a random number that differs after each restart, so responses to earlier requests do not match.
        """
        self.token = life
        self._next: list[int] = []
        self._asking: list[int] = []
        self._marked: list[tuple[int, int]] = []

    def add(self, query: int) -> None:
        """Queue the linearizable read with the id `query` until the leader is next asked for its commit index."""
        self._next.append(query)

    def begin(self) -> bool:
        """Assign the queued linearizable reads to a new request for the leader's commit index (ReadIndex).

        Return whether the caller must send that request: False if no read is queued or a request is already in flight.
        """
        if self._asking or not self._next:
            return False
        self._asking, self._next = self._next, []
        self.token += 1
        return True

    def under_way(self) -> bool:
        """Return whether this member has asked the leader for its commit index (ReadIndex) and awaits the response."""
        return bool(self._asking)

    def marked(self, token: int, mark: int) -> None:
        """Record the leader's response to the ReadIndex request with the id `token`.

        The reads that waited for it can complete once this member has applied the log up to slot `mark`.
        """
        if token == self.token:
            self._marked += [(mark, query) for query in self._asking]
            self._asking = []

    def due(self, mark: int) -> list[int]:
        """Remove and return the linearizable reads that can complete now that the log is applied up to slot `mark`."""
        if not self._marked:
            return []
        due = [query for needed, query in self._marked if needed <= mark]
        self._marked = [pair for pair in self._marked if pair[0] > mark]
        return due

"""Reads that see everything confirmed before them, without a clock and without the disk.

The leader notes its mark and asks a majority whether its ballot is still the highest they have promised. One question
serves all reads that wait.
"""

from collections.abc import Collection

from rmb_peer.px.core.ballot import Ballot
from rmb_peer.px.core.quorum import is_majority


class ReadIndexRequests:
    """The leader's part: who asked for the mark, and who has confirmed the ballot since.

    Attributes:
        ballot: a question of one ballot is never answered in another; somebody else may have led in between.
        round: number of the question under way.
    """

    def __init__(self, ballot: Ballot) -> None:
        self.ballot = ballot
        self.round = 0
        self._mark = 0
        self._next: dict[str, int] = {}
        self._asking: list[tuple[str, int]] = []
        self._confirmed: set[str] = set()

    def ask(self, member: str, token: int) -> None:
        """A member wants to know the mark. It has one request in flight, and retries it."""
        self._next[member] = token

    def begin(self, mark: int) -> bool:
        """Whether a new question must be sent to the voters."""
        if self._asking or not self._next:
            return False
        self._asking, self._next = list(self._next.items()), {}
        self._confirmed.clear()
        self._mark = mark
        self.round += 1
        return True

    def under_way(self) -> bool:
        """Whether a question waits for answers."""
        return bool(self._asking)

    def confirmed(self, member: str, number: int, voters: Collection[str]) -> tuple[int, list[tuple[str, int]]] | None:
        """The mark and who asked for it, as soon as a majority has confirmed."""
        if number != self.round or not self._asking:
            return None
        self._confirmed.add(member)
        if not is_majority(voters, self._confirmed):
            return None
        asked, self._asking = self._asking, []
        return self._mark, asked


class Readers:
    """The reader's part: queries that wait for a mark, and then until this member has applied it.

    Attributes:
        token: of the question under way; it may be sent again.
    """

    def __init__(self, life: int) -> None:
        """`life` is another number after each start."""
        self.token = life
        self._next: list[int] = []
        self._asking: list[int] = []
        self._marked: list[tuple[int, int]] = []

    def add(self, query: int) -> None:
        """A reader wants an answer."""
        self._next.append(query)

    def begin(self) -> bool:
        """Whether a new question must be sent to the leader."""
        if self._asking or not self._next:
            return False
        self._asking, self._next = self._next, []
        self.token += 1
        return True

    def under_way(self) -> bool:
        """Whether a question waits for its answer."""
        return bool(self._asking)

    def marked(self, token: int, mark: int) -> None:
        """The leader has answered a question."""
        if token == self.token:
            self._marked += [(mark, query) for query in self._asking]
            self._asking = []

    def due(self, mark: int) -> list[int]:
        """The queries that can be answered now that this mark is applied."""
        if not self._marked:
            return []
        due = [query for needed, query in self._marked if needed <= mark]
        self._marked = [pair for pair in self._marked if pair[0] > mark]
        return due


MarkQuestions = ReadIndexRequests
"""Deprecated alias."""

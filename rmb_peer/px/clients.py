"""Programs that hand in messages: each is a client with an id and a count, and hears the number of each message."""

import asyncio
import secrets
from collections.abc import Callable

from rmb_peer.px.core.entries import Submission
from rmb_peer.px.core.events import Agreed, Busy, Gap

AGAIN_S = 0.1
"""After so long what was refused is handed in again."""

Outcome = Agreed | Busy | Gap
Submit = Callable[[tuple[Submission, ...]], None]


class Clients:
    """Who waits for which message."""

    def __init__(self, me: str, submit: Submit) -> None:
        self._me = me
        self._submit = submit
        self._waiting: dict[tuple[bytes, int], list[Callable[[Outcome], None]]] = {}
        self._new: list[Submission] = []

    def submit(self, client: bytes, seq: int, data: bytes, tell: Callable[[Outcome], None]) -> None:
        """Hand in a message, or ask for its number again; `tell` is called once."""
        self._waiting.setdefault((client, seq), []).append(tell)
        if not self._new:
            asyncio.get_running_loop().call_soon(self._hand_over)
        self._new.append(Submission(client, seq, data, self._me))

    def _hand_over(self) -> None:
        """Everything that has come in this turn of the event loop."""
        new, self._new = self._new, []
        self._submit(tuple(new))

    def answer(self, outcome: Outcome) -> None:
        """The core has an answer."""
        for tell in self._waiting.pop((outcome.client, outcome.seq), ()):
            tell(outcome)


class Lines:
    """A client that only has lines, as a pipe: it counts them, and hands in again what was not taken.

    Attributes:
        open: messages that have no number yet.
    """

    def __init__(self, clients: Clients, agreed: Callable[[int], None] = lambda _: None) -> None:
        """`agreed` hears the number of each message."""
        self._clients = clients
        self._agreed = agreed
        self._id = secrets.token_bytes(16)
        self._seq = 0
        self._refused: list[int] = []
        self._moved = asyncio.Event()
        self._asked: dict[int, asyncio.Future[int]] = {}
        self.open: dict[int, bytes] = {}

    def add(self, data: bytes) -> None:
        """The next line."""
        self._seq += 1
        self.open[self._seq] = data
        self._clients.submit(self._id, self._seq, data, self._told)

    async def number_of(self, data: bytes) -> int:
        """Add a line and wait for its number."""
        self.add(data)
        number = self._asked[self._seq] = asyncio.get_running_loop().create_future()
        return await asyncio.shield(number)

    async def wait_below(self, most: int) -> None:
        """Until fewer lines than that have no number."""
        while len(self.open) >= most:
            self._moved.clear()
            await self._moved.wait()

    def _told(self, outcome: Outcome) -> None:
        if isinstance(outcome, Agreed):
            del self.open[outcome.seq]
            self._moved.set()
            if outcome.seq in self._asked:
                self._asked.pop(outcome.seq).set_result(outcome.number)
            self._agreed(outcome.number)
        else:
            if not self._refused:
                asyncio.get_running_loop().call_later(AGAIN_S, self._again)
            self._refused.append(outcome.seq)

    def _again(self) -> None:
        """Hand in what was refused, in its order."""
        refused, self._refused = sorted(self._refused), []
        for seq in refused:
            self._clients.submit(self._id, seq, self.open[seq], self._told)

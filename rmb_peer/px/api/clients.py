"""Programs that hand in messages: each is a client with an id and a count, and hears the number of each message."""

import asyncio
import secrets
from collections.abc import Callable, Sequence

from rmb_peer.px.core.entries import Submission
from rmb_peer.px.core.events import Agreed, Busy, Gap
from rmb_peer.px.core.submissions import BATCH_MAX

AGAIN_S = 0.1
"""After so long what was refused is handed in again."""

Outcome = Agreed | Busy | Gap
Submit = Callable[[tuple[Submission, ...]], None]
Numbered = Callable[[tuple[int, ...]], None]


class Clients:
    """Who waits for which messages."""

    def __init__(self, me: str, submit: Submit) -> None:
        self._me = me
        self._submit = submit
        self._waiting: dict[tuple[bytes, int, int], list[Callable[[Outcome], None]]] = {}
        self._new: list[Submission] = []

    def submit(self, client: bytes, seq: int, data: Sequence[bytes], tell: Callable[[Outcome], None]) -> None:
        """Hand in consecutive messages, `BATCH_MAX` at most, or ask for their numbers again; `tell` is called once."""
        self._waiting.setdefault((client, seq, len(data)), []).append(tell)
        if not self._new:
            asyncio.get_running_loop().call_soon(self._hand_over)
        self._new.append(Submission(client, seq, tuple(data), self._me))

    def hurry(self) -> None:
        """A client has said all for now. If nobody else waits, its messages need not wait for company."""
        if len(self._waiting) == 1:
            self._hand_over()

    def _hand_over(self) -> None:
        """Everything that has come in this turn of the event loop."""
        new, self._new = self._new, []
        if new:
            self._submit(tuple(new))

    def answer(self, outcome: Outcome) -> None:
        """The core has an answer."""
        submission = outcome.submission
        for tell in self._waiting.pop((submission.client, submission.seq, len(submission.data)), ()):
            tell(outcome)


class Window:
    """Counts what one source has handed in and not heard of, so that it is not read faster than the cluster agrees."""

    MESSAGES = 4096
    BYTES = 4 << 20

    def __init__(self) -> None:
        self._messages = self._bytes = 0
        self._moved = asyncio.Event()

    def open(self, data: Sequence[bytes]) -> Callable[[], None]:
        """Returns what to call when these messages are answered."""
        count, size = len(data), sum(map(len, data))
        self._messages += count
        self._bytes += size

        def close() -> None:
            self._messages -= count
            self._bytes -= size
            self._moved.set()

        return close

    async def wait_below(self, messages: int = MESSAGES) -> None:
        """Until there is room; with 1, until everything is answered."""
        while self._messages >= messages or self._bytes >= self.BYTES:
            self._moved.clear()
            await self._moved.wait()


class Lines:
    """A client that only has lines, as a pipe: it counts them, and hands in again what was not taken."""

    def __init__(self, clients: Clients) -> None:
        self.window = Window()
        self._clients = clients
        self._id = secrets.token_bytes(16)
        self._next = 1
        self._open: dict[int, tuple[Sequence[bytes], Numbered, Callable[[], None]]] = {}
        self._refused: list[int] = []

    def add(self, lines: Sequence[bytes], numbered: Numbered = lambda _: None) -> None:
        """The next lines; `numbered` hears their numbers, in one or more pieces."""
        for begin in range(0, len(lines), BATCH_MAX):
            data = lines[begin : begin + BATCH_MAX]
            self._open[self._next] = (data, numbered, self.window.open(data))
            self._clients.submit(self._id, self._next, data, self._told)
            self._next += len(data)

    async def number_of(self, data: bytes) -> int:
        """Add a line and wait for its number."""
        await self.window.wait_below()
        numbers: asyncio.Future[tuple[int, ...]] = asyncio.get_running_loop().create_future()
        self.add([data], numbers.set_result)
        return (await asyncio.shield(numbers))[0]

    def _told(self, outcome: Outcome) -> None:
        if outcome.submission.client != self._id:
            return
        if isinstance(outcome, Agreed):
            _, numbered, close = self._open.pop(outcome.submission.seq)
            close()
            numbered(outcome.numbers)
        elif isinstance(outcome, Gap) and outcome.expected < min(self._open):
            self._begin_anew()
        else:
            if not self._refused:
                asyncio.get_running_loop().call_later(AGAIN_S, self._again)
            self._refused.append(outcome.submission.seq)

    def _begin_anew(self) -> None:
        """The cluster has forgotten this client, which was silent while so many others wrote."""
        waiting, self._open, self._refused = self._open, {}, []
        self._id, self._next = secrets.token_bytes(16), 1
        for data, numbered, close in waiting.values():
            close()
            self.add(data, numbered)

    def _again(self) -> None:
        """Hand in what was refused, in its order."""
        refused, self._refused = sorted(self._refused), []
        for seq in refused:
            self._clients.submit(self._id, seq, self._open[seq][0], self._told)

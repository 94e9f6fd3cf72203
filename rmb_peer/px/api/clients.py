"""Submission of local clients' messages to the log, with batching, flow control and retries.

Each client has an id and numbers its messages, and is told each message's position in the log.
"""

import asyncio
import secrets
import time
from collections.abc import Callable, Sequence
from typing import Any, Self

from rmb_peer.px.core.entries import Submission
from rmb_peer.px.core.events import Agreed, Busy, Gap
from rmb_peer.px.core.submissions import BATCH_MAX

AGAIN_S = 0.1
"""Seconds to wait before resubmitting messages that the member rejected."""

Outcome = Agreed | Busy | Gap
Submit = Callable[[tuple[Submission, ...]], None]
Numbered = Callable[[tuple[int, ...]], None]


class Clients:
    """Tracks the messages that local clients have submitted to the replicated log, and calls each client back with the
    outcome.

    Messages submitted in one event loop iteration go to the Paxos logic together.
    """

    def __init__(self, me: str, submit: Submit) -> None:
        self._me = me
        self._submit = submit
        self._waiting: dict[tuple[bytes, int, int], list[Callable[[Outcome], None]]] = {}
        self._new: list[Submission] = []

    def submit(self, client: bytes, seq: int, data: Sequence[bytes], tell: Callable[[Outcome], None]) -> None:
        """Submit up to `BATCH_MAX` messages of a client, numbered from `seq`, and call `tell` once with the outcome.

        Resubmitting the same messages is safe and reports their original positions in the log.
        """
        self._waiting.setdefault((client, seq, len(data)), []).append(tell)
        if not self._new:
            asyncio.get_running_loop().call_soon(self._flush)
        self._new.append(Submission(client, seq, tuple(data), self._me))

    def hurry(self) -> None:
        """Pass a waiting batch of client messages to the Paxos logic immediately, to reduce its latency.

        Call this when a client has no more input. Do nothing if several batches are waiting: those are passed on as
        usual, in the next event loop iteration.
        """
        if len(self._waiting) == 1:
            self._flush()

    def _flush(self) -> None:
        """Pass the messages that local clients submitted during this event loop iteration to the Paxos logic, all in
        one call.
        """
        new, self._new = self._new, []
        if new:
            self._submit(tuple(new))

    def answer(self, outcome: Outcome) -> None:
        """Report to the waiting local clients whether a submitted batch was committed or rejected.

        Each callback that waits for the batch is called with `outcome`.
        """
        submission = outcome.submission
        for tell in self._waiting.pop((submission.client, submission.seq, len(submission.data)), ()):
            tell(outcome)


class Window:
    """Backpressure for one input or client that submits messages to the log.

    The window counts the unacknowledged messages and their bytes. The input or client is paused when either count
    reaches its limit.

    The byte limit adapts to the commit rate, so that a fast writer does not build a long queue on a slow link. The
    message limit doubles on a high-latency link, where a commit takes more than `LONG_S` even without queueing.
    """

    MESSAGES = 4096
    BYTES = 4 << 20
    BYTES_MIN = 64 << 10
    QUEUE_S = 2.0
    LONG_S = 0.1

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self.bytes_max = self.BYTES
        self._clock = clock
        self._unqueued_s = 0.0
        self._messages = self._bytes = 0
        self._moved = asyncio.Event()
        self._is_released = False

    def release(self) -> None:
        """Stop enforcing the window's own limit, so that a stopping member can empty its input."""
        self._is_released = True
        self._moved.set()

    def open(self, data: Sequence[bytes]) -> Callable[[], None]:
        """Count these messages and their bytes as submitted but not yet acknowledged, for flow control.

        Return a function to call when they are acknowledged, which subtracts them again.
        """
        count = len(data)
        size = sum(map(len, data))
        self._messages += count
        self._bytes += size
        opened_s = self._clock()
        queued_bytes = self._bytes

        def close() -> None:
            self._adapt(size, queued_bytes, self._clock() - opened_s)
            self._messages -= count
            self._bytes -= size
            self._moved.set()

        return close

    def _adapt(self, size: int, queued_bytes: int, took_s: float) -> None:
        """Adjust the limit on unacknowledged bytes after a batch was acknowledged.

        Lower the limit if the batch took too long; otherwise raise it.

        Args:
            size: the batch's size in bytes.
            queued_bytes: the unacknowledged bytes when the batch was submitted, including the batch itself.
            took_s: the seconds from submission to acknowledgement.
        """
        if size == queued_bytes or took_s < self._unqueued_s:
            self._unqueued_s = took_s
        allowed_s = self.QUEUE_S + 2 * self._unqueued_s
        if took_s > allowed_s:
            self.bytes_max = max(self.BYTES_MIN, min(self.bytes_max, int(queued_bytes * allowed_s / took_s)))
        elif self.bytes_max < self.BYTES:
            self.bytes_max = min(self.BYTES, self.bytes_max + size)

    def _messages_max(self) -> int:
        return 2 * self.MESSAGES if self._unqueued_s > self.LONG_S else self.MESSAGES

    async def wait_below(self, messages: int | None = None) -> None:
        """Wait until fewer than `messages` submitted messages, and fewer than `bytes_max` bytes, are unacknowledged.

        The default is the window's own limit. `messages=1` waits until all are acknowledged.
        """
        while self._messages >= (messages or self._messages_max()) or self._bytes >= self.bytes_max:
            if self._is_released and messages is None:
                return
            self._moved.clear()
            await self._moved.wait()


class Lines:
    """A px client that appends lines of input, for example from a pipe, to the replicated log as one message each.

    It numbers them for deduplication, and resubmits those that are rejected.
    """

    def __init__(self, clients: Clients) -> None:
        self.window = Window()
        self._clients = clients
        self._id = secrets.token_bytes(16)
        self._next = 1
        self._open: dict[int, tuple[Sequence[bytes], Numbered, Callable[[], None]]] = {}
        self._rejected: list[int] = []

    def add(self, lines: Sequence[bytes], numbered: Numbered = lambda _: None) -> None:
        """Submit each line as one message to the replicated log, in batches of up to `BATCH_MAX`.

        When a batch is committed, call `numbered` with the positions of its messages in the log.
        """
        for begin in range(0, len(lines), BATCH_MAX):
            data = lines[begin : begin + BATCH_MAX]
            self._open[self._next] = (data, numbered, self.window.open(data))
            self._clients.submit(self._id, self._next, data, self._on_outcome)
            self._next += len(data)

    def uncommitted(self) -> dict[str, Any]:
        """Return the client id and the uncommitted batches as JSON, for `resubmitting`."""
        batches = {seq: [line.decode("latin-1") for line in data] for seq, (data, _, _) in self._open.items()}
        return {"id": self._id.hex(), "batches": batches}

    @classmethod
    def resubmitting(cls, clients: Clients, uncommitted: dict[str, Any]) -> Self:
        """Submit an earlier client's batches under its id and numbers, so that none is committed twice."""
        lines = cls(clients)
        lines._id = bytes.fromhex(uncommitted["id"])
        for seq, batch in uncommitted["batches"].items():
            lines._next = int(seq)
            lines.add([line.encode("latin-1") for line in batch])
        return lines

    async def number_of(self, data: bytes) -> int:
        """Submit one line, wait until it is committed, and return its message number."""
        await self.window.wait_below()
        numbers: asyncio.Future[tuple[int, ...]] = asyncio.get_running_loop().create_future()
        self.add([data], numbers.set_result)
        return (await asyncio.shield(numbers))[0]

    def _on_outcome(self, outcome: Outcome) -> None:
        if outcome.submission.client != self._id:
            return
        if isinstance(outcome, Agreed):
            _, numbered, close = self._open.pop(outcome.submission.seq)
            close()
            numbered(outcome.numbers)
        elif isinstance(outcome, Gap) and outcome.expected < min(self._open):
            self._reset_client_id()
        else:
            if not self._rejected:
                asyncio.get_running_loop().call_later(AGAIN_S, self._retry_rejected)
            self._rejected.append(outcome.submission.seq)

    def _reset_client_id(self) -> None:
        """Resubmit all uncommitted lines under a new client id.

        The cluster deduplicates messages by client id, and forgets the ids of idle clients. A forgotten client needs a
        new id.
        """
        waiting, self._open, self._rejected = self._open, {}, []
        self._id = secrets.token_bytes(16)
        self._next = 1
        for data, numbered, close in waiting.values():
            close()
            self.add(data, numbered)

    def _retry_rejected(self) -> None:
        """Submit again the batches of lines that the px member has rejected, in the order of their sequence numbers."""
        refused = sorted(self._rejected)
        self._rejected = []
        for seq in refused:
            self._clients.submit(self._id, seq, self._open[seq][0], self._on_outcome)

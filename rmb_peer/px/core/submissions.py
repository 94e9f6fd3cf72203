"""Messages on their way into the order: at the member that took them, and at the leader."""

from collections import deque
from collections.abc import Callable, KeysView

from rmb_peer.px.core.clients import Clients
from rmb_peer.px.core.entries import Submission

WAITING_BYTES_MAX = 16 << 20
QUEUE_BYTES_MAX = 64 << 20
BATCH_MAX = 1024
BATCH_BYTES_MAX = 1 << 20


class PendingSubmissions:
    """Messages of local clients that are not in the order yet. They are sent again until they are."""

    def __init__(self) -> None:
        self._waiting: dict[bytes, dict[tuple[int, int], Submission]] = {}
        self._moved_s: dict[bytes, float] = {}
        self._bytes = 0

    def clients(self) -> KeysView[bytes]:
        """Who waits."""
        return self._waiting.keys()

    def holds(self, client: bytes, seq: int) -> bool:
        """Whether this message waits here."""
        return any(first <= seq <= last for first, last in self._waiting.get(client, ()))

    def add(self, submission: Submission, now_s: float) -> bool:
        """Whether there was room."""
        key = (submission.seq, submission.last)
        if key not in self._waiting.get(submission.client, ()):
            if self._bytes >= WAITING_BYTES_MAX:
                return False
            self._bytes += submission.size_bytes
            self._waiting.setdefault(submission.client, {})[key] = submission
            self._moved_s.setdefault(submission.client, now_s)
        return True

    def take(self, client: bytes, is_over: Callable[[int], bool], now_s: float) -> list[Submission]:
        """Remove the submissions of a client for whose last `seq` the waiting is over."""
        waiting = self._waiting.get(client, {})
        taken = [waiting.pop(key) for key in list(waiting) if is_over(key[1])]
        if taken:
            self._bytes -= sum(submission.size_bytes for submission in taken)
            self._moved_s[client] = now_s
            if not waiting:
                del self._waiting[client], self._moved_s[client]
        return taken

    def hurry(self, client: bytes) -> None:
        """A message of this client is known to be lost."""
        self._moved_s[client] = float("-inf")

    def overdue(self, moved_before_s: float, now_s: float) -> list[Submission]:
        """Everything of the clients for which nothing has moved since then; it counts as sent now."""
        clients = [client for client, moved_s in self._moved_s.items() if moved_s <= moved_before_s]
        self._moved_s.update(dict.fromkeys(clients, now_s))
        return [submission for client in clients for _, submission in sorted(self._waiting[client].items())]


class Queue:
    """What the leader has not proposed yet. Of each client only the next messages in turn get in."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._submissions: deque[tuple[Submission, int]] = deque()
        self._bytes = 0
        self._last: dict[bytes, int] = {}

    def __len__(self) -> int:
        return len(self._submissions)

    def expected(self, client: bytes) -> int:
        """The message of this client that can be taken next."""
        return max(self._last.get(client, 0), self._clients.last(client)) + 1

    def is_moving(self, client: bytes) -> bool:
        """Whether messages of this client wait here, or are proposed."""
        return client in self._last

    def add(self, submission: Submission) -> None:
        """Take the next messages of a client; drop them when too many wait: their member sends them again."""
        if self._bytes < QUEUE_BYTES_MAX:
            size = submission.size_bytes
            self._submissions.append((submission, size))
            self._bytes += size
            self._last[submission.client] = submission.last

    def applied(self, submission: Submission) -> None:
        """Messages are in the log, counted or not."""
        if self._last.get(submission.client) == submission.last:
            del self._last[submission.client]

    def batch(self) -> tuple[Submission, ...]:
        """The next submissions to propose together; one at least, if there is any."""
        batch: list[Submission] = []
        room, room_bytes = BATCH_MAX, BATCH_BYTES_MAX
        while self._submissions:
            submission, size = self._submissions[0]
            room, room_bytes = room - len(submission.data), room_bytes - size
            if batch and (room < 0 or room_bytes < 0):
                break
            self._bytes -= size
            batch.append(self._submissions.popleft()[0])
        return tuple(batch)

    def clear(self) -> None:
        """This member does not lead any more; whoever took the messages sends them to the next leader."""
        self._submissions.clear()
        self._last.clear()
        self._bytes = 0


Waiting = PendingSubmissions
"""Deprecated alias."""

"""Buffers for submissions (batches of one client's messages) that are not yet committed to the replicated log.

`PendingSubmissions` holds them at the member that received them, `Queue` at the leader.
"""

from collections import deque
from collections.abc import Callable, KeysView

from rmb_peer.px.core.clients import Clients
from rmb_peer.px.core.entries import Submission

WAITING_BYTES_MAX = 16 << 20
QUEUE_BYTES_MAX = 64 << 20
BATCH_MAX = 1024
BATCH_BYTES_MAX = 1 << 20


class PendingSubmissions:
    """The submissions (batches of messages) from this member's own clients that are not yet committed.

    They are kept so that they can be sent to the leader again.
    """

    def __init__(self) -> None:
        self._waiting: dict[bytes, dict[tuple[int, int], Submission]] = {}
        self._moved_s: dict[bytes, float] = {}
        self._bytes = 0

    def clients(self) -> KeysView[bytes]:
        """Return the ids of the clients that have submitted messages which are not yet committed."""
        return self._waiting.keys()

    def holds(self, client: bytes, seq: int) -> bool:
        """Return whether the client's message with this sequence number is pending."""
        return any(first <= seq <= last for first, last in self._waiting.get(client, ()))

    def lasts_above(self, client: bytes, seq: int) -> frozenset[int]:
        """Return the last sequence number of each of the client's pending submissions that ends above `seq`."""
        return frozenset(last for _, last in self._waiting.get(client, ()) if last > seq)

    def add(self, submission: Submission, now_s: float) -> bool:
        """Keep a submission (a batch of one client's messages) for resending until it is committed.

        Return False if there is no room for it. A submission that is already kept is not added again.
        """
        key = (submission.seq, submission.last)
        if key not in self._waiting.get(submission.client, ()):
            if self._bytes >= WAITING_BYTES_MAX:
                return False
            self._bytes += submission.size_bytes
            self._waiting.setdefault(submission.client, {})[key] = submission
            self._moved_s.setdefault(submission.client, now_s)
        return True

    def take(self, client: bytes, is_over: Callable[[int], bool], now_s: float) -> list[Submission]:
        """Remove and return the client's submissions (message batches) that `is_over` selects.

        They will no longer be resent to the leader. `is_over` receives the sequence number of a submission's last
        message.
        """
        waiting = self._waiting.get(client, {})
        taken = [waiting.pop(key) for key in list(waiting) if is_over(key[1])]
        if taken:
            self._bytes -= sum(submission.size_bytes for submission in taken)
            self._moved_s[client] = now_s
            if not waiting:
                del self._waiting[client], self._moved_s[client]
        return taken

    def hurry(self, client: bytes) -> None:
        """Mark this client's pending messages for immediate retransmission."""
        self._moved_s[client] = float("-inf")

    def overdue(self, moved_before_s: float, now_s: float) -> list[Submission]:
        """Return the uncommitted submissions that must be resent to the leader.

        These are all submissions of each client that has made no progress since `moved_before_s`. A client makes
        progress when one of its submissions completes. The timer of each such client restarts at `now_s`.
        """
        clients = [client for client, moved_s in self._moved_s.items() if moved_s <= moved_before_s]
        self._moved_s.update(dict.fromkeys(clients, now_s))
        return [submission for client in clients for _, submission in sorted(self._waiting[client].items())]


class Queue:
    """The leader's queue of submissions (batches of client messages) that it has yet to propose for the log.

    Each client's messages enter the queue only in sequence order.
    """

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._submissions: deque[tuple[Submission, int]] = deque()
        self._bytes = 0
        self._last: dict[bytes, int] = {}

    def __len__(self) -> int:
        return len(self._submissions)

    def expected(self, client: bytes) -> int:
        """Return the next sequence number that the leader accepts from this client."""
        return max(self._last.get(client, 0), self._clients.last(client)) + 1

    def is_moving(self, client: bytes) -> bool:
        """Return whether this client has messages that are queued, or proposed but not yet committed."""
        return client in self._last

    def add(self, submission: Submission) -> None:
        """Queue a batch of a client's messages for the leader to propose.

        If the queue is full, drop the batch; the member that received it from the client sends it again.
        """
        if self._bytes < QUEUE_BYTES_MAX:
            size = submission.size_bytes
            self._submissions.append((submission, size))
            self._bytes += size
            self._last[submission.client] = submission.last

    def applied(self, submission: Submission) -> None:
        """Record that a submission (a batch of one client's messages) is committed to the log.

        If it was the last one queued for its client, the queue stops tracking that client. Call this also for a
        submission that was skipped as a duplicate or as out of sequence.
        """
        if self._last.get(submission.client) == submission.last:
            del self._last[submission.client]

    def batch(self) -> tuple[Submission, ...]:
        """Remove and return the oldest queued client submissions, to be proposed together as one log entry.

        They fit within `BATCH_MAX` messages and `BATCH_BYTES_MAX`, except that the first is always included.
        """
        batch: list[Submission] = []
        room = BATCH_MAX
        room_bytes = BATCH_BYTES_MAX
        while self._submissions:
            submission, size = self._submissions[0]
            room = room - len(submission.data)
            room_bytes = room_bytes - size
            if batch and (room < 0 or room_bytes < 0):
                break
            self._bytes -= size
            batch.append(self._submissions.popleft()[0])
        return tuple(batch)

    def clear(self) -> None:
        """Discard all queued client messages, because this member has stopped being the leader.

        Each message is resent to the next leader by the member that received it from the client.
        """
        self._submissions.clear()
        self._last.clear()
        self._bytes = 0

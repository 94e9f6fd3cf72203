"""The received requests that have no response yet. No I/O; times are Unix seconds.

A worker that only pops its list leaves no trace in Redis. But if a command has more unanswered requests than its list
has entries, then a worker holds one. Wherever the count is uncertain, a worker is assumed.
"""

from collections import Counter

from rmb_peer.queues.base import GATHER_RESPONSES_S
from rmb_peer.runtime.lru import Lru

REQUESTS_MAX = 50_000
COMMANDS_MAX = 10_000

RETURN_S = 1.0
"""Seconds that a worker has to take a request: after its last response, and after the request's arrival."""

BACKLOG_MIN = 64
"""Unanswered requests of a command that keep its workers busy while their responses gather."""


class Unanswered:
    """Counts unanswered requests by command.

    Attributes:
        counts: the number for each command that has any.
        assumed_until_s: by command, until when a worker may hold a request that is not counted.
        answered_s: by command, the time of its last response.
    """

    def __init__(self) -> None:
        self.counts = Counter[str]()
        self.assumed_until_s: dict[str, float] = {}
        self.answered_s: Lru[str, float] = Lru(COMMANDS_MAX)
        self._requests: dict[int, tuple[str, float]] = {}

    def add(self, command: str, mark: str, until_s: float) -> None:
        """Count the request `mark` (`<src> <uid>`) until it ends, but not beyond `until_s`."""
        key = hash(mark)  # the sender chooses the mark's length
        if key in self._requests or len(self._requests) >= REQUESTS_MAX:
            self.assume(command, until_s)
        else:
            self._requests[key] = command, until_s
            self.counts[command] = self.counts.get(command, 0) + 1

    def assume(self, command: str, until_s: float) -> None:
        """Treat a worker of `command` as busy until this time."""
        self.assumed_until_s[command] = max(until_s, self.assumed_until_s.get(command, 0))

    def removed(self, mark: str) -> None:
        """End a request that the gateway has removed."""
        self._end(hash(mark))

    def is_in_quick_backlog(self, mark: str, now_s: float) -> bool:
        """Return whether a request's command has a backlog, and responds so often that gathering makes batches."""
        command, _ = self._requests.get(hash(mark), (None, 0))
        if command is None or self.counts[command] < BACKLOG_MIN:
            return False
        return now_s - (self.answered_s.get(command) or 0) < GATHER_RESPONSES_S

    def answered(self, mark: str, now_s: float) -> str | None:
        """End a request to which a worker has responded, and return its command if it was counted."""
        if (command := self._end(hash(mark))) is not None:
            self.answered_s.put(command, now_s)
        return command

    def is_busy(self, command: str, waiting: int, now_s: float) -> bool:
        """Return whether a worker may be busy with `command`, whose list has `waiting` entries."""
        until_s = max(self.assumed_until_s.get(command, 0), (self.answered_s.get(command) or 0) + RETURN_S)
        return self.counts[command] > waiting or now_s < until_s

    def forget_old(self, now_s: float) -> None:
        """Forget the requests and assumptions whose time has passed."""
        for key in [key for key, (_, until_s) in self._requests.items() if until_s <= now_s]:
            self._end(key)
        self.assumed_until_s = {name: until_s for name, until_s in self.assumed_until_s.items() if until_s > now_s}

    def _end(self, key: int) -> str | None:
        command, _ = self._requests.pop(key, (None, 0))
        if command is not None and (left := self.counts.pop(command) - 1):
            self.counts[command] = left
        return command

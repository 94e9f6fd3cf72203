"""Bounded table of per-twin state that outlives the twin's connections.

Reconnecting must not reset a rate limit, so the state of disconnected twins is kept, with LRU eviction. The state of a
connected twin is never evicted (spec rmb 10.13).
"""

from collections.abc import Callable
from typing import Generic, TypeVar

from rmb_peer.runtime.lru import Lru

Value = TypeVar("Value")


class TwinState(Generic[Value]):
    """Table of per-twin state, such as a rate limit, for connected and recently disconnected twins."""

    def __init__(self, fresh: Callable[[], Value], absent_twins_max: int) -> None:
        """Create an empty table that keeps one value per twin, such as its rate-limit counters, across reconnects.

        Args:
            fresh: creates the state of a twin that is not in the table.
            absent_twins_max: number of disconnected twins whose state is kept.
        """
        self._fresh = fresh
        self._connected: dict[int, tuple[Value, int]] = {}
        self._absent: Lru[int, Value] = Lru(absent_twins_max)

    def __len__(self) -> int:
        """Return the number of twins, connected or recently disconnected, for which a value is kept."""
        return len(self._connected) + len(self._absent)

    def states(self) -> list[Value]:
        """Return the stored state of every tracked twin, connected or not."""
        absent = [self._absent.get(twin) for twin in list(self._absent)]  # oldest first, to keep the LRU order
        return [*(state for state, _ in self._connected.values()), *(state for state in absent if state is not None)]

    def __getitem__(self, twin: int) -> Value:
        """Return the value kept for a connected twin, such as its rate-limit counters."""
        return self._connected[twin][0]

    def connect(self, twin: int) -> Value:
        """Register a new session of a twin, and return the state that all its sessions share."""
        state, sessions = self._connected.get(twin) or (self._absent.get(twin), 0)
        if state is None:
            state = self._fresh()
        self._absent.drop(twin)
        self._connected[twin] = state, sessions + 1
        return state

    def disconnect(self, twin: int, keep: bool = True) -> None:
        """Record that one of a twin's sessions has closed.

        When its last session closes, the twin's value (such as its rate-limit counters) is discarded unless `keep` is
        set.
        """
        state, sessions = self._connected[twin]
        if sessions > 1:
            self._connected[twin] = state, sessions - 1
        else:
            del self._connected[twin]
            if keep:
                self._absent.put(twin, state)

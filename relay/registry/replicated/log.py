"""The replicated twin registry as a px member holds it: a full dump (checkpoint), and the changes logged since."""

import asyncio
from collections.abc import Callable
from struct import Struct

from relay.registry.replicated.entries import FORMAT
from rmb_peer.px.node import NodeError

TAIL_BYTES_MIN = 4 << 20
"""Minimum bytes of new log entries that trigger a new full dump of the registry (checkpoint).

The entries since the last dump must exceed both this size and the size of that dump.
"""

_HEAD = Struct("<QI")
_LENGTH = Struct("<I")


class RegistryLog:
    """In-memory buffer of the registry changes that the px cluster has committed.

    px uses it as its state machine (`Application`). A separate task (`Follower`) applies the changes to Redis, so a
    slow or unavailable Redis delays no px vote.

    Attributes:
        base: the number of the last log entry that `checkpoint` includes.
        checkpoint: a dump of the whole registry as of entry `base`; see `RegistryReplica.dump`.
        grown: set when entries or a snapshot arrive.
    """

    name = FORMAT

    def __init__(self, *, name: str = FORMAT) -> None:
        self.name = name
        self.base = 0
        self.checkpoint: list[bytes] = []
        self.grown = asyncio.Event()
        self._tail: list[bytes] = []
        self._tail_bytes = 0

    @property
    def last(self) -> int:
        """The number of the latest committed entry in the registry's replicated log."""
        return self.base + len(self._tail)

    @property
    def wants_checkpoint(self) -> bool:
        """Whether the log has grown enough since the last full dump of the registry (checkpoint) to make a new dump."""
        return self._tail_bytes > TAIL_BYTES_MIN and self._tail_bytes > sum(map(len, self.checkpoint))

    def entry(self, number: int) -> bytes:
        """Return log entry `number`, an encoded registry change.

        It must be newer than the last full dump of the registry (checkpoint), because older entries are discarded.
        """
        return self._tail[number - self.base - 1]

    def compact(self, number: int, checkpoint: list[bytes]) -> None:
        """Replace the log entries up to `number` by `checkpoint`, a dump of the registry after applying them."""
        if self.base < number <= self.last:
            self._replace(number, checkpoint, self._tail[number - self.base :])

    def apply(self, number: int, data: bytes) -> None:
        """Append a committed entry to the in-memory log; raise `NodeError` if its number is not the next one."""
        if number != self.last + 1:
            raise NodeError(
                f"entry {number} follows a snapshot that ends at {self.last}; move the data directory aside"
            )
        self._tail.append(data)
        self._tail_bytes += len(data)
        self.grown.set()

    def snapshot(self) -> Callable[[], bytes]:
        """Return a function that serialises the registry's current state as a px snapshot.

        That state is the last full dump (checkpoint) and the log entries after it.
        """
        head = _HEAD.pack(self.base, len(self.checkpoint))
        frames = self.checkpoint + self._tail
        return lambda: b"".join([head, *(part for frame in frames for part in (_LENGTH.pack(len(frame)), frame))])

    def load(self, state: bytes) -> None:
        """Restore this log from the px snapshot `state`.

        This replaces both the in-memory registry dump (checkpoint) and the later log entries.
        """
        base, pieces = _HEAD.unpack_from(state)
        frames = []
        at = _HEAD.size
        while at < len(state):
            begin = at + _LENGTH.size
            at = begin + _LENGTH.unpack_from(state, at)[0]
            frames.append(state[begin:at])
        self._replace(base, frames[:pieces], frames[pieces:])
        self.grown.set()

    def _replace(self, base: int, checkpoint: list[bytes], tail: list[bytes]) -> None:
        self.base = base
        self.checkpoint = checkpoint
        self._tail = tail
        self._tail_bytes = sum(map(len, tail))

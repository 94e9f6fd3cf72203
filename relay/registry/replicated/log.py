"""The registry as its px member holds it: a checkpoint of the copy in the store, and the entries behind that."""

import asyncio
from collections.abc import Callable
from struct import Struct

from relay.registry.replicated.entries import FORMAT
from rmb_peer.px.node import NodeError

TAIL_BYTES_MIN = 4 << 20
"""A new checkpoint is due when the entries behind the last one are larger than this, and than that one."""

_HEAD = Struct("<QI")
_LENGTH = Struct("<I")


class RegistryLog:
    """An `Application` of px. It only keeps entries, so a store that is slow or away holds up no vote.

    Attributes:
        base: the number that the checkpoint stands for.
        checkpoint: see `Copy.dump`.
        grown: set when there is more.
    """

    name = FORMAT

    def __init__(self) -> None:
        self.base = 0
        self.checkpoint: list[bytes] = []
        self.grown = asyncio.Event()
        self._tail: list[bytes] = []
        self._tail_bytes = 0

    @property
    def last(self) -> int:
        """The number of the last entry."""
        return self.base + len(self._tail)

    @property
    def wants_checkpoint(self) -> bool:
        """Whether one is due."""
        return self._tail_bytes > TAIL_BYTES_MIN and self._tail_bytes > sum(map(len, self.checkpoint))

    def entry(self, number: int) -> bytes:
        """One of those behind the checkpoint."""
        return self._tail[number - self.base - 1]

    def compact(self, number: int, checkpoint: list[bytes]) -> None:
        """Replace the entries up to a number by what they have built."""
        if self.base < number <= self.last:
            self._replace(number, checkpoint, self._tail[number - self.base :])

    def apply(self, number: int, data: bytes) -> None:
        """See `Application`."""
        if number != self.last + 1:
            raise NodeError(
                f"entry {number} follows a snapshot that ends at {self.last}; move the data directory aside"
            )
        self._tail.append(data)
        self._tail_bytes += len(data)
        self.grown.set()

    def snapshot(self) -> Callable[[], bytes]:
        """See `Application`."""
        head, frames = _HEAD.pack(self.base, len(self.checkpoint)), self.checkpoint + self._tail
        return lambda: b"".join([head, *(part for frame in frames for part in (_LENGTH.pack(len(frame)), frame))])

    def load(self, state: bytes) -> None:
        """See `Application`."""
        base, pieces = _HEAD.unpack_from(state)
        frames, at = [], _HEAD.size
        while at < len(state):
            begin = at + _LENGTH.size
            at = begin + _LENGTH.unpack_from(state, at)[0]
            frames.append(state[begin:at])
        self._replace(base, frames[:pieces], frames[pieces:])
        self.grown.set()

    def _replace(self, base: int, checkpoint: list[bytes], tail: list[bytes]) -> None:
        self.base, self.checkpoint, self._tail = base, checkpoint, tail
        self._tail_bytes = sum(map(len, tail))

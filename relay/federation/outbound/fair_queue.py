"""Decides which of the envelopes for a partner leaves next. No I/O.

The link is divided between messages and frames, each part between the senders, and each sender's part between its
receivers. Between two sites the order changes in one way only: messages overtake frames, which permit that.
"""

from collections import deque
from dataclasses import dataclass, field
from heapq import heappop, heappush, heapreplace
from typing import NamedTuple

from rmb_peer.protocol.envelope import Envelope, is_fail_fast

FRAME_WEIGHT = 3
"""While both kinds wait, messages get this many times the share of frames."""


class Flow(NamedTuple):
    """The frames of connections, or all other envelopes, from one twin to another."""

    is_frame: bool
    source: int
    destination: int

    @classmethod
    def of(cls, envelope: Envelope) -> "Flow":
        """Return the flow of an envelope."""
        return cls(envelope.unordered and is_fail_fast(envelope), envelope.source.twin, envelope.destination.twin)

    @property
    def counter(self) -> str:
        """The name under which an outbox counts the flow's entries; see `shares.lua`."""
        return f">{self.is_frame:d}{self.source:010}{self.destination:010}"


@dataclass(slots=True)
class Waiting:
    """An entry of an outbox.

    Attributes:
        cost: what it counts against the partner's rate.
        followers: the frames that must not overtake it.
    """

    id: str
    flow: Flow
    cost: float
    followers: list["Waiting"] = field(default_factory=list)


class _Share:
    """A part of the link. Of its own parts, the one that has used least goes next (start-time fair queueing)."""

    def __init__(self, depth: int) -> None:
        self.count = 0
        self._depth = depth
        self._entries: deque[Waiting] = deque()
        self._parts: dict[int, _Share] = {}
        self._turns: list[tuple[float, bool, int]] = []  # use so far, whether it had a turn, and the part's key
        self._used = 0.0

    def add(self, entry: Waiting) -> None:
        self.count += 1
        if self._depth == len(entry.flow):
            self._entries.append(entry)
            return
        if (key := entry.flow[self._depth]) not in self._parts:
            self._parts[key] = _Share(self._depth + 1)
            heappush(self._turns, (self._used, False, key))
        self._parts[key].add(entry)

    def pop(self) -> Waiting:
        self.count -= 1
        if self._entries:
            return self._entries.popleft()
        while not self._parts[self._turns[0][2]].count:  # kept until its turn, so that a pause gains nothing
            del self._parts[heappop(self._turns)[2]]
        self._used, _, key = self._turns[0]
        entry = self._parts[key].pop()
        heapreplace(self._turns, (self._used + entry.cost * (FRAME_WEIGHT if entry.flow.is_frame else 1), True, key))
        return entry


class FairQueue:
    """The entries of one outbox that wait for their turn."""

    def __init__(self) -> None:
        self._link = _Share(0)
        self._last_message: dict[tuple[int, int], Waiting] = {}

    def __bool__(self) -> bool:
        return self._link.count > 0

    def add(self, entry: Waiting) -> None:
        """Add the outbox's next entry."""
        if not entry.flow.is_frame:
            self._last_message[entry.flow[1:]] = entry
        elif (earlier := self._last_message.get(entry.flow[1:])) is not None:
            earlier.followers.append(entry)
            return
        self._link.add(entry)

    def pop(self) -> Waiting:
        """Remove and return the entry whose turn it is. The queue must not be empty."""
        entry = self._link.pop()
        if self._last_message.get(entry.flow[1:]) is entry:
            del self._last_message[entry.flow[1:]]
        for frame in entry.followers:
            self._link.add(frame)
        return entry

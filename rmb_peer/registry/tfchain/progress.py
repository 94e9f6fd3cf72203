"""Decides whether a chain node is up to date, from the timestamps of the nodes' newest blocks. No I/O.

Timestamps are compared only with each other. The local clock measures durations, so its date may be wrong.
"""

import math
from collections.abc import Mapping
from typing import NamedTuple

LAG_S_MAX = 30.0
"""Seconds of chain time (five blocks) by which a node may be behind the newest block that was ever seen."""

STALL_S = 90.0
"""Seconds without a new block after which a node counts as stalled, even if no other node is ahead."""


class _Sample(NamedTuple):
    url: str
    block_time_s: float
    seen_at: float

    def gain_s(self, earlier: "_Sample") -> float:
        """Return how much more chain time than local time has passed since `earlier`."""
        return (self.block_time_s - earlier.block_time_s) - (self.seen_at - earlier.seen_at)


class Progress:
    """How far the chain and the node in use have got.

    Attributes:
        newest_s: the timestamp of the newest block that any node has shown.
        answered_s: that of the block from which the node in use gave its last response.
    """

    def __init__(self, compare_every_s: float) -> None:
        self._compare_every_s = compare_every_s
        self.newest_s = self.answered_s = 0.0
        self._latest = self._compared = self._advanced = _Sample("", -math.inf, 0.0)
        self._catching_up = False

    @property
    def url(self) -> str:
        """The node that was last seen in use; empty at first."""
        return self._latest.url

    def note(self, url: str, block_time_s: float, now: float) -> None:
        """Record the timestamp of the newest block of the node in use."""
        sample = _Sample(url, block_time_s, now)
        self._catching_up = url == self.url and sample.gain_s(self._latest) > LAG_S_MAX
        if block_time_s != self._advanced.block_time_s:
            self._advanced = sample
        self._latest = sample
        self.note_response(block_time_s)

    def note_response(self, block_time_s: float) -> None:
        """Record the timestamp of the block from which the node in use has responded."""
        self.answered_s = block_time_s
        self.note_newest(block_time_s)

    def note_newest(self, block_time_s: float) -> None:
        """Record that the chain has a block with this timestamp."""
        self.newest_s = max(self.newest_s, block_time_s)

    def should_compare(self) -> bool:
        """Return whether to ask the other nodes. That costs connections, so it is rare while this one keeps pace."""
        return (
            self.url != self._compared.url
            or self.is_behind()
            or abs(self._latest.gain_s(self._compared)) > LAG_S_MAX
            or self._latest.seen_at - self._compared.seen_at >= self._compare_every_s
        )

    def compare(self, others: Mapping[str, float], now: float) -> str | None:
        """Take the block times of the other nodes that responded; return the node to move to, or `None` to stay."""
        self.note_newest(max(others.values(), default=0.0))
        ahead = [url for url in others if others[url] - self._latest.block_time_s > LAG_S_MAX]
        best = max(ahead, key=lambda url: others[url], default=None)
        if best is not None:
            self.note(best, others[best], now)
        self._compared = self._latest
        return best

    def is_behind(self) -> bool:
        """Return whether any node, even the same one earlier, has shown much newer blocks than the one in use."""
        return self.newest_s - self.answered_s > LAG_S_MAX

    def is_stalled(self) -> bool:
        """Return whether the node in use has had no new block for `STALL_S`."""
        return self._latest.seen_at - self._advanced.seen_at >= STALL_S

    def fault(self, may_rest: bool) -> str | None:
        """Return why the node in use is not up to date, or `None`. With `may_rest`, it needs no new blocks."""
        if self.is_behind():
            return "is behind blocks that were seen before"
        if self.is_stalled() and not may_rest:
            return "gets no new blocks"
        return "is still catching up with the chain" if self._catching_up else None

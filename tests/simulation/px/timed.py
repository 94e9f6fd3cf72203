"""Progress: virtual time, with links, disks and members that fail and stay broken."""

import heapq
import random
from itertools import count

from rmb_peer.px.core import events as ev
from rmb_peer.px.core.messages import Message
from tests.simulation.px.cluster import Cluster
from tests.simulation.px.node import Node

BEAT_S = 0.1
LATENCY_S = (0.0005, 0.005)
DISK_S = (0.0005, 0.003)


class Timed(Cluster):
    """Every message and every write takes a moment. `cut` holds directed links that lose everything."""

    def __init__(self, names: str, seed: int) -> None:
        self.random = random.Random(seed)
        self.now_s = 0.0
        self.cut: set[tuple[str, str]] = set()
        self.down: set[str] = set()
        self._queue: list[tuple[float, int, object]] = []
        self._order = count()
        self.slow_disks_s: dict[str, float] = {}
        self._syncing: set[str] = set()
        super().__init__(names)
        for node in self.nodes:
            self._tick(node)

    def carry(self, sender: str, receiver: str, message: Message) -> None:
        self._later(self.random.uniform(*LATENCY_S), lambda: self._arrive(sender, receiver, message))

    def _later(self, after_s: float, what) -> None:
        heapq.heappush(self._queue, (self.now_s + after_s, next(self._order), what))

    def _arrive(self, sender: str, receiver: str, message: Message) -> None:
        way = (sender[0], receiver[0])
        if way not in self.cut and not self.down.intersection(way):
            self.hand_over(sender, receiver, message)
            self._write(self[receiver[0]])

    def _tick(self, node: Node) -> None:
        if node.name not in self.down:
            node.now_s = self.now_s
            node.expire()
            self._write(node)
        self._later(BEAT_S * self.random.uniform(0.95, 1.05), lambda: self._tick(node))

    def _write(self, node: Node) -> None:
        if not node.unsynced() or node.name in self._syncing:
            return
        if node.name in self.slow_disks_s:
            self._syncing.add(node.name)
            blocks = node.unsynced()
            delay_s = self.slow_disks_s[node.name] * self.random.uniform(1, 2)
            self._later(delay_s, lambda: self._written_slowly(node, blocks))
        else:
            self._later(self.random.uniform(*DISK_S), lambda: self._written(node))

    def _written_slowly(self, node: Node, blocks: int) -> None:
        self._syncing.remove(node.name)
        node.sync(min(blocks, node.unsynced()))
        self._write(node)

    def _written(self, node: Node) -> None:
        if node.name not in self.down and node.unsynced():
            node.sync(node.unsynced())
            self._write(node)

    def run(self, seconds: float) -> None:
        """Let time pass."""
        end_s = self.now_s + seconds
        while self._queue[0][0] <= end_s:
            self.now_s, _, what = heapq.heappop(self._queue)
            for node in self.nodes:
                node.now_s = self.now_s
            what()
        self.now_s = end_s

    def kill(self, name: str) -> None:
        """The process is gone; what it had not synced may be lost."""
        self.down.add(name)

    def stop(self, name: str) -> None:
        """The process ends in order."""
        self[name].handle(ev.Stopping())
        self.run(0.01)
        self.kill(name)

    def revive(self, name: str) -> None:
        if name in self.down:
            self.down.remove(name)
            self[name].crash(self.random.randint(0, self[name].unsynced()))
            self.link()

    def connect(self, *pairs: str) -> None:
        """Only these links work, both ways."""
        names = [node.name for node in self.nodes]
        kept = {tuple(pair) for pair in pairs} | {tuple(reversed(pair)) for pair in pairs}
        self.cut = {(one, other) for one in names for other in names if (one, other) not in kept}

    def leaders(self) -> list[str]:
        return [node.name for node in self.nodes if node.name not in self.down and node.member.leads]

    def seconds_to_agree(self, name: str, data: str, limit_s: float) -> float:
        """How long a message takes that is handed in at a member; infinite when the limit is not enough."""
        begun_s = self.now_s
        self.submit(name, data)
        self._write(self[name])
        while (data.encode(), 1) not in self.referee.told:
            if self.now_s >= begun_s + limit_s:
                return float("inf")
            self.run(0.001)
        return self.now_s - begun_s

"""Long and narrow links that deliver in order: nothing is sent twice, and the leader stays."""

from collections import Counter

import pytest

from rmb_peer.px.codec import encode_message
from rmb_peer.px.core import events as ev
from rmb_peer.px.core.entries import Submission
from rmb_peer.px.core.messages import Accept, Chosen, Prepare, Submit
from tests.simulation.px.timed import Timed

BATCHES, BATCH_BYTES = 6, 100_000


class Slow(Timed):
    """Each direction of each pair has its own queue. `lose` holds message types of which the next one is lost."""

    def __init__(self, names: str, round_trip_s: float, bytes_per_s: float) -> None:
        self.round_trip_s, self.bytes_per_s = round_trip_s, bytes_per_s
        self.free_s: dict[tuple[str, str], float] = {}
        self.bytes, self.lose = Counter(), set()
        super().__init__(names, seed=1)
        self.run(5 + 10 * round_trip_s)
        self.bytes.clear()
        (self.leader,) = self.leaders()
        self.follower = next(name for name in names if name != self.leader)

    def _tick(self, node) -> None:
        """Wait for the member's own deadline, which follows the round trip."""
        if node.member.deadline() <= self.now_s:
            super()._tick(node)
        else:
            self._later(node.member.deadline() - self.now_s + 1e-6, lambda: self._tick(node))

    def carry(self, sender, receiver, message) -> None:
        if type(message) in self.lose:
            self.lose.remove(type(message))
            return
        size = len(encode_message(message))
        self.bytes[type(message)] += size
        wait_s = max(0, self.free_s.get((sender, receiver), 0) - self.now_s)
        took_s, way_s = size / self.bytes_per_s, wait_s + self.round_trip_s / 2
        self.free_s[sender, receiver] = self.now_s + wait_s + took_s
        for tenth in range(1 + int(10 * took_s)):
            self._later(way_s + tenth / 10, lambda: self[receiver[0]].handle(ev.Arriving(sender)))
            if tenth:  # the connection acknowledges parts of a large message
                back_s = way_s + tenth / 10 + self.round_trip_s / 2
                self._later(back_s, lambda: self[sender[0]].handle(ev.Arriving(receiver)))
        self._later(way_s + took_s, lambda: self._arrive(sender, receiver, message))

    def burst(self, name: str) -> None:
        """Submit all batches at once, and wait until they are committed."""
        for seq in range(1, BATCHES + 1):
            self.referee.submitted[b"c", seq] = data = bytes(BATCH_BYTES)
            self[name].handle(ev.Submitted((Submission(b"c", seq, (data,), self[name].id),)))
        self._write(self[name])
        while (b"c", BATCHES) not in self.referee.told:
            assert self.now_s < 200
            self.run(0.1)
            assert all(node.member.replica.election.reaches for node in self.nodes)


@pytest.mark.slow
@pytest.mark.parametrize(("round_trip_s", "bytes_per_s"), [(0.002, 1e5), (0.3, 3e4), (1.5, 1e6)])
@pytest.mark.parametrize("writer", ["leader", "follower"])
def test_a_burst_crosses_once_and_causes_no_election(round_trip_s, bytes_per_s, writer):
    cluster = Slow("abc", round_trip_s, bytes_per_s)
    cluster.burst(getattr(cluster, writer))
    batches = {kind: cluster.bytes[kind] // BATCH_BYTES for kind in (Submit, Accept, Chosen)}
    assert batches == {Submit: BATCHES * (writer == "follower"), Accept: 2 * BATCHES, Chosen: 0}
    assert not cluster.bytes[Prepare]


@pytest.mark.parametrize("kind", [Submit, Accept])
def test_a_lost_message_is_resent(kind):
    cluster = Slow("ab", 0.6, 1e5)
    cluster.lose.add(kind)
    cluster.burst(cluster.follower)
    assert cluster.bytes[kind] // BATCH_BYTES <= 2 * BATCHES


def test_a_dead_leader_is_replaced_on_a_long_link():
    cluster = Slow("abc", 0.6, 1e6)
    cluster.kill(cluster.leader)
    assert cluster.seconds_to_agree(cluster.follower, "after", 12) < 12

"""A sender that follows the estimate fills a simulated link of any speed, without a long queue."""

from collections import deque

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.protocol.path_estimate import PathEstimate

UNIT = 16_384


class Link:
    """A bottleneck with a delay, and a sender that keeps its window full."""

    def __init__(self):
        self.path, self.now_s, self.free_s, self.flying = PathEstimate(2 * UNIT, 64 << 20), 0.0, 0.0, deque()

    def run(self, bytes_per_s, rtt_s, duration_s):
        """Return the share of the bandwidth that was used, and the number of transfers that exceeded their timeout."""
        end_s, delivered, late = self.now_s + duration_s, 0, 0
        while self.now_s < end_s:
            while self.path.in_flight_bytes < self.path.window_bytes:
                self.free_s = max(self.free_s, self.now_s) + UNIT / bytes_per_s
                late += self.free_s + rtt_s > self.now_s + self.path.timeout_s(UNIT, 0)
                self.flying.append((self.free_s + rtt_s, self.path.start(UNIT, self.now_s)))
            due_s, transfer = self.flying.popleft()
            self.now_s = max(self.now_s, due_s)
            self.path.finish(transfer, self.now_s)
            delivered += UNIT
        return delivered / duration_s / bytes_per_s, late


@pytest.mark.release
@given(st.floats(3e4, 3e6), st.floats(0.005, 0.8))
def test_the_window_fills_any_link(bytes_per_s, rtt_s):
    """After the first round trips the link is busy, the queue is bounded and no timeout fires."""
    link = Link()
    link.run(bytes_per_s, rtt_s, 12)
    used, late = link.run(bytes_per_s, rtt_s, 20)
    assert (used > 0.95, late) == (True, 0)
    assert link.path.window_bytes <= 3 * (bytes_per_s * rtt_s + 2 * UNIT)


@pytest.mark.parametrize(("bytes_per_s", "rtt_s"), [(1e5, 0.05), (5e6, 0.05), (1e6, 0.6)])
def test_the_estimate_follows_a_changed_link(bytes_per_s, rtt_s):
    """The link becomes slower, faster or longer in the middle of a transfer."""
    link = Link()
    link.run(1e6, 0.05, 5)
    link.run(bytes_per_s, rtt_s, 60)
    assert link.run(bytes_per_s, rtt_s, 10)[0] > 0.9
    assert link.path.bytes_per_s == pytest.approx(bytes_per_s, rel=0.1)


def test_small_transfers_do_not_lower_the_bandwidth():
    """A sender with little to send has not measured the path."""
    link = Link()
    link.run(1e6, 0.05, 5)
    for _, transfer in link.flying:
        link.path.abandon(transfer)
    for second in range(100, 130):
        link.path.finish(link.path.start(100, second), second + 0.05)
    assert link.path.in_flight_bytes == 0
    assert link.path.bytes_per_s == pytest.approx(1e6, rel=0.1)


@pytest.mark.parametrize("took_s", [4, 32])
def test_a_long_queue_lowers_the_bandwidth_even_if_the_window_was_not_used(took_s):
    path = PathEstimate(UNIT, 64 << 20, slack_s=1)
    path.finish(path.start(8 << 20, 0), 0.2)
    path.finish(path.start(1 << 20, 1), 1 + took_s)
    assert path.bytes_per_s == (1 << 20) / took_s


@pytest.mark.parametrize(("rtt_s", "window_s"), [(0.5, 2.25), (8, 11)])
def test_the_window_has_the_slack_and_a_limited_queue(rtt_s, window_s):
    path = PathEstimate(0, 64 << 20, slack_s=1)
    path.finish(path.start(int(rtt_s * UNIT), 0), rtt_s)
    assert path.window_bytes == window_s * UNIT

"""A sender with a `PathWindow` behind a proxy that buffers without limit, in simulated time."""

import random
from collections import deque

import pytest

from rmb_peer.protocol.link.path_window import FIRST_BYTES, QUIET_BYTES, SILENCE_S, PathWindow

TURN_BYTES = 256 * 1024
POLL_S = 0.02
THIN = 32_000
SEEDS = range(3)


class Path:
    """A bottleneck of `rate` bytes a second. `late_s` returns the extra delay of a pong, or `None` to lose it."""

    def __init__(self, seed, rate, round_trip_s, hop_s=0.0001):
        self.random = random.Random(seed)
        self.rate = rate
        self.round_trip_s = round_trip_s
        self.late_s = lambda: self.random.uniform(0, 0.01)
        self.window = PathWindow(hop_s)
        self.now_s = self.free_s = 1000.0
        self.pongs = deque()
        self.pings = self.written = 0

    def ping(self):
        if (payload := self.window.take_ping(self.now_s)) is None:
            return
        self.pings += 1
        if (late_s := self.late_s()) is not None:
            self.pongs.append((max(self.now_s, self.free_s) + self.round_trip_s + late_s, payload))

    def write(self, size_bytes):
        self.window.will_write(size_bytes)
        self.ping()
        self.window.wrote(size_bytes)
        self.written += size_bytes
        self.free_s = max(self.free_s, self.now_s) + size_bytes / self.rate
        self.ping()

    def capacity(self):
        capacity = self.window.capacity(TURN_BYTES, self.now_s)
        self.ping()
        return capacity

    def step(self):
        self.now_s = max(self.now_s, min(self.now_s + POLL_S, self.pongs[0][0] if self.pongs else float("inf")))
        while self.pongs and self.pongs[0][0] <= self.now_s:
            assert self.window.pong(self.pongs.popleft()[1], self.now_s)
            self.ping()

    def queue_s(self):
        return max(0, self.free_s - self.now_s)

    def saturate(self, seconds):
        """Send all that the window allows. Return the used share of the link, and the longest queue in seconds."""
        began_s, before, longest_s = self.now_s, self.written - self.queue_s() * self.rate, 0
        while self.now_s < began_s + seconds:
            while self.queue_s() < 60 and (capacity := self.capacity()):
                self.write(self.random.randint(QUIET_BYTES, capacity))
            longest_s = max(longest_s, self.queue_s())
            self.step()
        return ((self.written - before) / self.rate - self.queue_s()) / (self.now_s - began_s), longest_s


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    ("rate", "round_trip_s", "queue_s_max"),
    [(16_000, 0.3, 1.6), (THIN, 0.2, 1), (62_000, 0.65, 1.9), (750_000, 0.03, 0.5), (12e6, 0.1, 0.7), (3e7, 1e-3, 0.4)],
)
def test_the_link_stays_full_and_its_queue_short(seed, rate, round_trip_s, queue_s_max):
    path = Path(seed, rate, round_trip_s)
    path.saturate(5)
    used, queue_s = path.saturate(45)
    assert used > 0.95
    assert queue_s < queue_s_max
    assert path.written / path.pings > 10_000


@pytest.mark.parametrize("seed", SEEDS)
def test_a_long_fat_link_fills_faster_than_in_slow_start(seed):
    path = Path(seed, 12e6, 0.1)
    path.saturate(0.5)  # TCP needs seven round trips
    assert path.saturate(1)[0] > 0.99


@pytest.mark.parametrize("seed", SEEDS)
def test_the_window_follows_a_link_that_slows_and_recovers(seed):
    path = Path(seed, 1e6, 0.1)
    path.saturate(5)
    path.rate = THIN
    path.saturate(30)
    assert path.saturate(30)[1] < 1
    path.rate = 1e6
    path.saturate(2)
    assert path.saturate(10)[0] > 0.95


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("least_s", "most_s"), [(1, 1), (0.5, 1), (0, 0.5)])
def test_late_pongs_do_not_starve_the_link(seed, least_s, most_s):
    """The cause may be a busy peer, or other traffic in either direction."""
    path = Path(seed, 750_000, 0.03)
    path.saturate(5)
    path.late_s = lambda: path.random.uniform(least_s, most_s)
    assert path.saturate(60)[0] > 0.85
    path.late_s = lambda: 0
    path.saturate(25)
    assert path.saturate(10)[1] < 0.5


@pytest.mark.parametrize("seed", SEEDS)
def test_the_link_recovers_after_the_peer_has_stopped_reading(seed):
    path = Path(seed, 12e6, 0.1)
    path.saturate(3)
    path.free_s += 20
    assert path.saturate(20)[1] < 21
    path.saturate(2)
    assert path.saturate(5)[0] > 0.95


def test_lost_pongs_do_not_stall_the_link():
    path = Path(0, THIN, 0.2)
    path.saturate(5)
    path.late_s = lambda: None
    path.saturate(3)
    path.late_s = lambda: 0
    path.saturate(SILENCE_S)
    assert path.saturate(10)[0] > 0.9


def test_a_peer_that_never_sends_a_pong_is_limited_only_at_first():
    path = Path(0, 1e6, 0.1)
    path.late_s = lambda: None
    path.saturate(SILENCE_S - 0.1)
    assert path.written <= FIRST_BYTES
    path.saturate(0.2)
    assert path.capacity() == TURN_BYTES


def test_a_direct_connection_is_neither_limited_nor_pinged_after_its_first_round_trip():
    path = Path(0, THIN, 0.2, hop_s=0.19)
    path.write(QUIET_BYTES)
    assert path.pings == 0
    path.write(1)
    path.saturate(1)
    assert path.capacity() == TURN_BYTES
    pings = path.pings
    path.saturate(30)
    assert path.pings == pings


def test_a_trickle_neither_waits_nor_opens_the_window():
    path = Path(0, 1e6, 0.001)
    for _ in range(2000):
        assert QUIET_BYTES <= path.capacity() <= FIRST_BYTES
        path.write(1000)
        path.step()
        path.step()
    assert path.written / path.pings > 15_000


def test_a_foreign_pong_frees_nothing():
    path = Path(0, THIN, 0.2)
    path.write(FIRST_BYTES)
    assert not path.window.pong(b"\x01", path.now_s)
    assert path.capacity() == 0

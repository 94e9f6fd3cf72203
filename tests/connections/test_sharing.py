"""Many connections between two programs on a simulated link, in virtual time: none takes much from another."""

import asyncio
import math
import random
from collections import Counter
from types import SimpleNamespace

import pytest

from rmb_peer.connections import connection
from rmb_peer.connections.connection import Connection, Peer, Reset
from rmb_peer.connections.core import limits
from rmb_peer.connections.core.budget import PeerBudget, Usage
from rmb_peer.connections.core.frames import End, Kind, Side
from rmb_peer.connections.spill_file import SpillFile
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.virtual_time import simulate

pytestmark = pytest.mark.slow

MIB = 2**20
SOCKETS_BYTES = 200_000
"""What the sockets to a client that reads nothing accept."""


def now_s():
    return asyncio.get_running_loop().time()


@pytest.fixture(autouse=True)
def _disk(monkeypatch, tmp_path):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(limits, "DISK_FREE_BYTES", 0)


@pytest.fixture(autouse=True)
def _virtual_clock(monkeypatch):
    monkeypatch.setattr(connection, "time", SimpleNamespace(monotonic=lambda: now_s() + 1e-6))


@pytest.fixture(autouse=True)
def _seeded_ids(monkeypatch):
    """A smaller id makes each frame a byte shorter, which changes the whole run."""
    monkeypatch.setattr(connection, "secrets", SimpleNamespace(randbits=random.Random(0).getrandbits))


class Link:
    """Each direction is one queue. `queue_s` is the longest wait in it."""

    def __init__(self, rtt_s, *, bytes_per_s=5e6, frames_per_s=math.inf, loss=0, seed=0):
        self.rtt_s, self.bytes_per_s, self.frames_per_s, self.loss = rtt_s, bytes_per_s, frames_per_s, loss
        self.chance, self.usage = random.Random(seed), [Usage(SpillFile()), Usage(SpillFile())]
        self.peers = [Peer(PeerBudget(usage)) for usage in self.usage]
        self.queue_s, self._free_s, self._ends, self._tasks = 0, [0, 0], [], []

    def run(self, work):
        async def checked():
            try:
                return await asyncio.wait_for(work, 600)
            finally:
                await end_tasks(self._tasks)
                for end in self._ends:
                    end.close()

        result = simulate(checked())
        for usage, peer in zip(self.usage, self.peers, strict=True):
            assert usage.unread == usage.spilled == usage.unacknowledged == peer.budget.small_parts.in_flight_bytes == 0
        return result

    def start(self, work):
        self._tasks.append(asyncio.create_task(work))

    def connect(self):
        def end(side):
            def send(head, frame):
                if head[0] == Kind.FRAME and self.chance.random() >= self.loss:
                    self.queue_s = max(self.queue_s, self._free_s[side] - now_s())
                    takes_s = len(frame) / self.bytes_per_s + 1 / self.frames_per_s
                    self._free_s[side] = max(self._free_s[side], now_s()) + takes_s
                    at_s = self._free_s[side] + self.rtt_s / 2
                    asyncio.get_running_loop().call_at(at_s, lambda: ends[1 - side].on_frame(frame))

            return Connection(End(Side.CALLER, bytes(16)), self.peers[side], send, Counter(), int)

        ends = [end(0), end(1)]
        self._ends += ends
        return ends

    async def download(self, size, bytes_per_s=math.inf, *, then_pause=False):
        """Return the seconds that it takes to read the start of an endless response."""

        async def respond():
            await server.read()
            while True:
                await server.write(bytes(server.part_bytes))

        (client, server), began_s, got = self.connect(), now_s(), 0
        self.start(respond())
        await client.write(b"?")
        while got < size:
            got += len(data := await client.read())
            await asyncio.sleep((got > SOCKETS_BYTES) * len(data) / bytes_per_s)
        took_s = now_s() - began_s
        if not then_pause:
            await end_tasks([self._tasks.pop()])
            client.close()
            await asyncio.sleep(1)
        return took_s

    async def echoes(self, connections, writes, every_s):
        """Return for each connection the longest time until the echo of a byte."""

        async def echo(server):
            while data := await server.read():
                await server.write(data)

        async def write(client, times_s):
            for number in range(writes):
                await asyncio.sleep(self.chance.uniform(0, 2 * every_s))
                times_s.append(now_s())
                await client.write(bytes([number]))

        async def session(client, server):
            times_s, delays_s = [], []
            self.start(echo(server))
            self.start(write(client, times_s))
            while len(delays_s) < writes:
                for number in await client.read():
                    assert number == len(delays_s)
                    delays_s.append(now_s() - times_s[number])
            return max(delays_s)

        pairs = [self.connect() for _ in range(connections)]
        await asyncio.sleep(20)
        self.queue_s = 0
        return await asyncio.gather(*(session(*pair) for pair in pairs))


@pytest.mark.ci_rows("1")
@pytest.mark.parametrize("seed", range(2))
def test_small_writes_build_no_queue_on_a_throttled_link(seed):
    link = Link(0.01, frames_per_s=200, seed=seed)
    assert max(link.run(link.echoes(20, 100, 0.05))) < 1
    assert link.queue_s < 0.3


@pytest.mark.release
def test_more_connections_than_frames_take_turns(monkeypatch):
    monkeypatch.setattr(limits, "SMALL_PARTS_FIRST", 16)
    link = Link(0.01, frames_per_s=200)
    assert max(link.run(link.echoes(100, 20, 0.2))) < 2.5
    assert link.queue_s < 0.6  # a part and an acknowledgement of every connection would take 1 s


@pytest.mark.ci_rows("1-50-0.05")
@pytest.mark.parametrize(("connections", "writes", "every_s"), [(1, 50, 0.05), (200, 1, 0), (200, 4, 0.2)])
def test_keystrokes_on_a_long_link_take_about_one_round_trip(connections, writes, every_s):
    link = Link(0.3)
    delays_s = link.run(link.echoes(connections, writes, every_s))
    assert max(delays_s) < (0.31 if 1 in (connections, writes) else 0.7)


@pytest.mark.parametrize("seed", range(3))
def test_merged_writes_arrive_in_order_despite_losses(seed):
    link = Link(0.1, frames_per_s=200, loss=0.1, seed=seed)
    link.run(link.echoes(10, 60, 0.02))


@pytest.mark.parametrize("ending", ["write_end", "close"])
@pytest.mark.parametrize("last", [b"", bytes(300_000)], ids=["small", "large"])
def test_merged_writes_precede_the_end(ending, last):
    async def write(client):
        for number in range(100):
            await client.write(bytes([number]))
        await client.write(last)
        getattr(client, ending)()

    async def read():
        (client, server), got = link.connect(), b""
        link.start(write(client))
        try:
            while data := await server.read():
                got += data
        except Reset:
            return got, "close"
        return got, "write_end"

    link = Link(0.1)
    assert link.run(read()) == (bytes(range(100)) + last, ending)


@pytest.mark.ci_rows("12 paused")
@pytest.mark.parametrize(
    ("count", "size", "bytes_per_s"),
    [(12, SOCKETS_BYTES, math.inf), (200, SOCKETS_BYTES, math.inf), (40, MIB, math.inf), (12, math.inf, 20_000)],
    ids=["12 paused", "200 paused", "fast, then paused", "slow"],
)
def test_other_readers_leave_a_download_its_rate(count, size, bytes_per_s):
    async def ratio():
        alone_s = min([await link.download(8 * MIB) for _ in range(2)])
        for _ in range(count):
            link.start(link.download(size, bytes_per_s, then_pause=True))
            await asyncio.sleep(24 / count)
        while size < math.inf and link.usage[1].unacknowledged:
            await asyncio.sleep(1)
        return alone_s / await link.download(8 * MIB)

    link = Link(0.1)
    assert link.run(ratio()) > 0.8


@pytest.mark.ci_rows("200000")
@pytest.mark.parametrize("bytes_per_s", [200_000, 2e6])
def test_a_steady_reader_gets_its_rate_and_holds_little(bytes_per_s):
    async def read():
        assert await link.download(60 * bytes_per_s, bytes_per_s, then_pause=True) < 66
        assert link.usage[0].unread < bytes_per_s + limits.PART_BYTES_MAX  # a second, and the part being read

    link = Link(0.3)
    link.run(read())


def test_a_new_download_needs_few_round_trips():
    async def twice():
        return [await link.download(4 * MIB) / link.rtt_s for _ in range(2)]

    link = Link(0.3, bytes_per_s=1e8)
    first, second = link.run(twice())
    assert first < 5.5 and second < 3.5


@pytest.mark.parametrize("bytes_per_s", [2e6, math.inf])
def test_a_lone_reader_writes_nothing_to_disk(bytes_per_s):
    async def read_and_pause():
        await link.download(8 * MIB, bytes_per_s, then_pause=True)
        await asyncio.sleep(5)

    link = Link(0.1, bytes_per_s=5e7)
    link.run(read_and_pause())
    assert [usage.spill._writes for usage in link.usage] == [0, 0]

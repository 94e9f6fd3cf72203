"""The two ends of a stream on a simulated network that loses, repeats and reorders frames, with restarts."""

import heapq
import random
from collections import deque
from itertools import count

import pytest

from rmb_peer.protocol.credit import CREDIT_SILENCE_S, FIRST_CREDIT, PART_BYTES_MAX
from rmb_peer.protocol.pb.stream_pb2 import StreamAck, StreamPart, StreamParts
from rmb_peer.streaming.core.limits import READER_IDLE_S, WINDOW_BYTES, WINDOW_PARTS
from rmb_peer.streaming.core.receiving import Receiving, closed_frame
from rmb_peer.streaming.core.sending import CALLER_SILENT, Saved, Sending, new_path

WINDOW = FIRST_CREDIT.bytes
TIMEOUT_S = 600
STEP_S = 0.05


class World:
    """A service, a reader, both gateways and their Redis servers. `faults` is the probability of each frame fault."""

    def __init__(self, seed, faults):
        self.random, self.faults, self.now_s = random.Random(seed), faults, 0.0
        sizes = self.random.choices([0, 1, 100, 5000, 100_000], k=self.random.randrange(2, 150))
        self.payloads = [self.random.randbytes(min(size, 8)).ljust(size) for size in sizes]
        self.numbered = seed % 2
        self.pushed = self.pushed_bytes = 0
        self.outbox, self.deletable, self.saved, self.entries = {}, [], Saved(), count(1)
        self.unread, self.read, self.position, self.is_closed = deque(), [], (0, 0), False
        self.network, self.frame_ids, self.resent = [], count(), 0
        self.start_sender()
        self.receiver = Receiving(0, 0, 0.0)

    def start_sender(self):
        self.sender, self.deletable = Sending(self.saved, self.random.randrange(1, 2**62), self.now_s), []
        self.backlog = deque(self.outbox)

    def send(self, frame):
        for _ in range((self.random.random() >= self.faults) + (self.random.random() < self.faults)):
            delay_s = 0.1 + (self.random.random() < self.faults) * self.random.uniform(0, 5)
            heapq.heappush(self.network, (self.now_s + delay_s, next(self.frame_ids), frame))

    def step(self):
        self.now_s += STEP_S
        if self.random.random() < self.faults / 10:
            self.start_sender()
        if self.random.random() < self.faults / 10:
            self.receiver = Receiving(*self.position, self.now_s)
        while self.network and self.network[0][0] <= self.now_s:
            frame = heapq.heappop(self.network)[2]
            assert not frame.HasField("abort"), frame
            if frame.HasField("ack"):
                self.sender.on_ack(frame.ack, self.now_s)
            elif self.is_closed:
                self.send(closed_frame(self.position[0]))
            else:
                self.receiver.on_parts(frame.parts)
        self.run_service()
        self.run_sender()
        self.run_receiver()
        for _ in range(min(len(self.unread), self.random.randrange(4))):
            self.read.append(self.unread.popleft())

    def run_service(self):
        while self.pushed < len(self.payloads) and self.random.random() < 0.9:
            payload, more = self.payloads[self.pushed], self.pushed + 1 < len(self.payloads)
            if more and not self.saved.credit.allows(self.pushed, self.pushed_bytes):
                return
            for _ in range(1 + (self.numbered and self.random.random() < self.faults)):
                self.backlog.append(entry := next(self.entries))
                self.outbox[entry] = StreamPart(payload=payload, more=more), self.pushed if self.numbered else None
            self.pushed, self.pushed_bytes = self.pushed + 1, self.pushed_bytes + len(payload)

    def run_sender(self):
        for _ in range(min(len(self.backlog), 8)):
            entry = self.backlog.popleft()
            self.sender.add(str(entry), (entry, 0), *self.outbox[entry])
        self.sender.grant(WINDOW)
        if self.random.random() < 0.3:
            while self.deletable:
                del self.outbox[int(self.deletable.pop())]
        if not self.sender.ended:
            self.saved = self.sender.saved
            self.deletable += self.sender.take_finished_entries()
        for frame in self.sender.frames(self.now_s, min(WINDOW, self.sender.room_bytes())):
            self.send(frame)

    def run_receiver(self):
        if self.is_closed:
            return
        batch = self.receiver.take()
        assert batch.first == self.position[0]
        self.unread += (part.payload for part in batch.parts)
        assert sum(map(len, self.unread)) < WINDOW + 200_000  # the part that crosses the limit, and the last part
        self.position, self.is_closed = (batch.first + len(batch.parts), batch.total_bytes), batch.is_last
        self.receiver.on_stored(batch, len(self.unread), self.now_s)
        frame = closed_frame(self.position[0]) if batch.is_last else self.receiver.ack(self.now_s, TIMEOUT_S, WINDOW)
        if frame is not None:
            self.send(frame)


def check(seed, faults):
    world = World(seed, faults)
    while not (world.sender.ended and not world.unread):
        world.step()
        assert world.now_s < 2000
    assert world.read == world.payloads
    return world


@pytest.mark.slow
@pytest.mark.parametrize("faults", [0.02, 0.2])
def test_parts_arrive_once_and_in_order_within_the_window(faults):
    for seed in range(20):
        check(seed, faults)


@pytest.mark.long_simulation
@pytest.mark.parametrize("faults", [0.02, 0.1, 0.3])
def test_many_more_seeds(faults):
    for seed in range(20, 500):
        check(seed, faults)


def test_nothing_is_resent_without_faults():
    for seed in range(5):
        sender = check(seed, 0).sender
        assert (sender.retransmitted, sender.credit.error) == (0, None)


def download(bytes_per_s, round_trip_s, streams, parts):
    """Send parts of 16 KiB through one bottleneck. Return the duration, and the longest wait in its queue."""
    path = new_path()
    senders = [Sending(Saved(credit=FIRST_CREDIT._replace(bytes=WINDOW_BYTES)), 1, 0.0, path) for _ in range(streams)]
    part = StreamPart(more=True)
    for sender in senders:
        for number in range(parts):
            sender.add(str(number), (number + 1, 0), part, None, kept_bytes=2**14)
    acks = deque((0.0, sender, 0) for sender in senders)
    free_at_s = longest_s = 0.0
    while acks:
        now_s, sender, stored = acks.popleft()
        sender.on_ack(StreamAck(stored=stored, timeout_s=TIMEOUT_S), now_s)
        for frame in sender.frames(now_s, sender.room_bytes(streams)):
            free_at_s = max(free_at_s, now_s) + len(frame.parts.parts) * 2**14 / bytes_per_s
            longest_s = max(longest_s, free_at_s - now_s)
            acks.append((free_at_s + round_trip_s, sender, frame.parts.first + len(frame.parts.parts)))
    assert all(sender.acknowledged.parts == parts for sender in senders)
    return now_s, longest_s


@pytest.mark.parametrize(
    ("bytes_per_s", "round_trip_s", "streams"),
    [(4000, 1.0, 1), (32_000, 0.05, 1), (32_000, 0.05, 4), (10**6, 0.6, 1), (10**8, 0.15, 1)],
)
def test_streams_fill_a_link_but_leave_its_queue_short(bytes_per_s, round_trip_s, streams):
    duration_s, longest_s = download(bytes_per_s, round_trip_s, streams, WINDOW_BYTES // 2**14)
    assert duration_s < 1.2 * streams * WINDOW_BYTES / bytes_per_s + 4 * round_trip_s
    assert longest_s < 12


def sender_with(parts, path=None):
    sender = Sending(Saved(), 1, 0.0, path)
    for number in range(parts):
        sender.add(str(number), (number + 1, 0), StreamPart(payload=b"x", more=True), number)
    sender.frames(0.0, WINDOW)
    return sender


@pytest.mark.parametrize("ack", [StreamAck(stored=3), StreamAck(closed=True), StreamAck(gap_round=1)])
def test_delivered_and_lost_frames_leave_the_path_to_other_streams(ack):
    sender = sender_with(3, path := new_path())
    assert path.in_flight_bytes
    sender.on_ack(ack, 1.0)
    assert not path.in_flight_bytes


def test_a_caller_that_acknowledges_nothing_frees_the_outbox():
    sender = sender_with(3)
    sender.on_ack(StreamAck(timeout_s=5), 1.0)
    assert sender.frames(6.0 + CREDIT_SILENCE_S, WINDOW) == []
    assert (sender.ended, sender.credit.error) == (True, CALLER_SILENT)
    assert sender.take_finished_entries() == ["0", "1", "2"]


def test_a_caller_cannot_raise_the_credit_beyond_the_window():
    sender = sender_with(3)
    sender.on_ack(StreamAck(stored=1, parts_limit=2**60, bytes_limit=2**60, timeout_s=5), 1.0)
    sender.grant(WINDOW_BYTES)
    assert sender.credit[:2] == (1 + WINDOW_PARTS, 1 + WINDOW_BYTES)


def test_acknowledged_parts_that_the_caller_has_lost_end_the_stream():
    sender = sender_with(3)
    sender.on_ack(StreamAck(stored=2, timeout_s=5), 1.0)
    for gap_round in (1, 2):  # the first report may be a delayed one
        assert sender.credit.error is None
        sender.on_ack(StreamAck(stored=1, gap_at=1, gap_round=gap_round, timeout_s=5), 1.0)
    assert [frame.abort.code for frame in sender.frames(1.0, WINDOW)] == [502]


@pytest.mark.parametrize(
    ("payload_bytes", "sent", "accepted"), [(0, 2000, WINDOW_PARTS), (2**20, 10, 8), (PART_BYTES_MAX + 1, 1, 0)]
)
def test_parts_beyond_the_limits_are_replaced_by_an_error(payload_bytes, sent, accepted):
    receiver = Receiving(0, 0, 0.0)
    receiver.on_parts(StreamParts(round=1, parts=[StreamPart(payload=bytes(payload_bytes), more=True)] * sent))
    *parts, last = receiver.take().parts
    assert (len(parts), last.error.code) == (accepted, 502)


def test_a_reader_is_gone_only_if_it_leaves_parts_unread():
    receiver = Receiving(0, 0, 0.0)
    receiver.on_stored(receiver.take(), 0, 1000.0)
    assert not receiver.reader_is_gone(1000.0, 5)
    receiver.on_parts(StreamParts(round=1, parts=[StreamPart(more=True)] * 2))
    receiver.on_stored(receiver.take(), 2, 2000.0)
    receiver.on_stored(receiver.take(), 1, 2100.0)
    assert not receiver.reader_is_gone(2099.0 + READER_IDLE_S, 5)
    assert not receiver.reader_is_gone(2100.0 + READER_IDLE_S, 1800)
    assert receiver.reader_is_gone(2100.0 + READER_IDLE_S, 5)

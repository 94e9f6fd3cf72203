"""Bulk streams through one bottleneck, in simulated time, from the service's choice of parts to the caller's reader."""

import heapq
from itertools import count, pairwise

import pytest

from rmb_peer.commands.serving.streamed_output import PART_BYTES_MAX
from rmb_peer.protocol.credit import FIRST_CREDIT, Credit
from rmb_peer.protocol.pb.stream_pb2 import StreamPart
from rmb_peer.sdk.part_sizes import SMALL_PART_BYTES, part_bytes
from rmb_peer.streaming.core import limits
from rmb_peer.streaming.core.receiving import Receiving
from rmb_peer.streaming.core.sending import Saved, Sending, new_path

MIB = 2**20
TIMEOUT_S = 30


class Download:
    """One stream. Payloads are only counted, and the reader pops each part just after its acknowledgement."""

    def __init__(self, path, size_bytes, start_s):
        self.sender = Sending(Saved(), 1, start_s, path)
        self.receiver = Receiving(0, 0, start_s)
        self.size_bytes = size_bytes
        self.parts = self.pushed_bytes = self.frames = 0
        self.arrivals_s = [start_s]

    def push(self, now_s):
        while self.pushed_bytes < self.size_bytes and self.sender.credit.allows(self.parts, self.pushed_bytes):
            rest_bytes = PART_BYTES_MAX - self.pushed_bytes % PART_BYTES_MAX
            size_bytes = min(rest_bytes, part_bytes(FIRST_CREDIT, self.sender.credit, now_s - self.arrivals_s[0]))
            self.parts += 1
            self.pushed_bytes += size_bytes
            self.sender.add("", (self.parts, 0), StreamPart(payload=bytes(size_bytes), more=True), None)

    def receive(self, frame, now_s):
        self.receiver.on_parts(frame.parts)
        batch = self.receiver.take()
        self.receiver.on_stored(batch, len(batch.parts), now_s)
        if batch.parts:
            self.arrivals_s.append(now_s)
        return self.receiver.ack(now_s, TIMEOUT_S, limits.WINDOW_BYTES)


def run(bytes_per_s, round_trip_s, streams, size_bytes, apart_s=0.0):
    path, order, free_at_s = new_path(), count(), 0.0
    downloads = [Download(path, size_bytes, number * apart_s) for number in range(streams)]
    events = [(download.arrivals_s[0], next(order), download, None) for download in downloads]
    while events:
        now_s, _, download, frame = heapq.heappop(events)
        if frame is not None and frame.HasField("parts"):
            heapq.heappush(events, (now_s + round_trip_s / 2, next(order), download, download.receive(frame, now_s)))
            continue
        if frame is not None:
            download.sender.on_ack(frame.ack, now_s)
        download.sender.grant(limits.window_bytes(limits.TWIN_BYTES, streams))
        download.push(now_s)
        room_bytes = download.sender.room_bytes(streams)
        for sent in download.sender.frames(now_s, room_bytes):
            download.frames += 1
            free_at_s = max(free_at_s, now_s) + sum(len(part.payload) for part in sent.parts.parts) / bytes_per_s
            heapq.heappush(events, (free_at_s + round_trip_s / 2, next(order), download, sent))
    assert all(download.sender.acknowledged.bytes == size_bytes for download in downloads)
    assert not path.in_flight_bytes
    return downloads


@pytest.mark.ci_rows("12-1048576-0")
@pytest.mark.slow
@pytest.mark.parametrize(("streams", "size_bytes", "apart_s"), [(6, 10 * MIB, 0), (6, 10 * MIB, 60), (12, MIB, 0)])
def test_each_stream_on_a_slow_link_gets_a_part_within_the_timeout(streams, size_bytes, apart_s):
    for download in run(8000, 0.05, streams, size_bytes, apart_s):
        assert max(later_s - earlier_s for earlier_s, later_s in pairwise(download.arrivals_s)) < TIMEOUT_S


@pytest.mark.parametrize(("round_trip_s", "later_parts"), [(0.001, 12), (0.15, 12), (0.6, 36)])
def test_parts_on_a_fast_link_grow_after_the_first_credit(round_trip_s, later_parts):
    assert [download.parts for download in run(10**8, round_trip_s, 3, MIB)] == [32 + later_parts] * 3


def test_streams_get_equal_shares_of_a_link_without_a_scheduler():
    took_s = [download.arrivals_s[-1] for download in run(250_000, 0.08, 4, 4 * MIB, apart_s=1)]
    assert max(took_s) < 1.3 * min(took_s)


def test_a_quickly_delivered_header_does_not_show_a_fast_link():
    credit = Credit(FIRST_CREDIT.parts + 1, limits.WINDOW_BYTES)
    assert part_bytes(FIRST_CREDIT, credit, 0.1, earlier_parts=1) == SMALL_PART_BYTES

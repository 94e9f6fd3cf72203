"""The window for object data, on simulated links: it fills the link, and keeps the queue and the memory small."""

import heapq
from itertools import count

import pytest

from rmb_peer.bridges.core.fetch_window import START_BYTES, WINDOW_BYTES_MAX, FetchWindow
from rmb_peer.bridges.core.parts import GROUP_BYTES


def download(window, size, bytes_per_s, rtt_s, ratio=1.0, arrival_s=float):
    """Return the duration, and the longest queue after the start. `rtt_s` maps a time to the round trip."""
    now_s = free_s = longest_s = 0.0
    start, coming, numbers = 0, [], count()
    while start < size or coming:
        while start < size and window.has_capacity:
            reservation = window.hold(window.piece_bytes(start))
            start += reservation.length
            wire_bytes = int(reservation.length * (ratio if reservation.zstd_bytes_max else 1))
            free_s = max(free_s, now_s) + wire_bytes / bytes_per_s
            longest_s = max(longest_s, free_s - now_s if start * ratio > 3 * START_BYTES else 0)
            assert free_s + rtt_s(now_s) - now_s < window.timeout_s(reservation.wire_bytes)
            request = window.start(reservation.wire_bytes, now_s)
            heapq.heappush(coming, (arrival_s(free_s + rtt_s(now_s)), next(numbers), reservation, request, wire_bytes))
            assert sum(one[2].length for one in coming) <= WINDOW_BYTES_MAX
        now_s, _, reservation, request, wire_bytes = heapq.heappop(coming)
        window.finish(request, 1, now_s, wire_bytes)
        if reservation.zstd_bytes_max:
            window.note_ratio(reservation.length, wire_bytes)
        window.release(reservation)
    return now_s, longest_s


@pytest.mark.parametrize("ratio", [1.0, 0.2])
@pytest.mark.parametrize(("bytes_per_s", "rtt_s"), [(8e3, 0.5), (3e4, 0.3), (1e5, 0.04), (6e5, 0.6), (4e6, 0.15)])
def test_the_link_is_filled_and_its_queue_stays_short(bytes_per_s, rtt_s, ratio):
    took_s, queue_s = download(FetchWindow(), int(60 * bytes_per_s / ratio), bytes_per_s, lambda _: rtt_s, ratio)
    assert took_s < 60 * 1.15
    assert queue_s < 0.3 + 3 * rtt_s + 5 * GROUP_BYTES / bytes_per_s


def test_the_window_recovers_when_the_round_trip_grows():
    took_s, _ = download(FetchWindow(), 120_000_000, 1e6, lambda now_s: 0.01 if now_s < 5 else 0.6)
    assert took_s < 160


def test_bursts_after_packet_loss_do_not_inflate_the_queue():
    """Nothing arrives for three of every five seconds."""
    took_s, queue_s = download(
        FetchWindow(), 60_000_000, 6e5, lambda _: 0.6, arrival_s=lambda at_s: max(at_s, at_s // 5 * 5 + 3)
    )
    assert took_s < 160
    assert queue_s < 5


def test_a_lost_request_starts_the_measurement_again():
    window = FetchWindow()
    download(window, 10_000_000, 1e7, lambda _: 0.1)
    lost, late = window.start(100, 20), window.start(100, 20)
    window.fail(lost, is_lost=True)
    window.finish(late, 1, 21, 1 << 20)
    assert (window.content_bytes(), window.path.in_flight_bytes) == (START_BYTES, 0)


def test_a_near_source_does_not_shrink_the_window_for_a_distant_one():
    window = FetchWindow()
    download(window, 10_000_000, 1e6, lambda _: 0.6)
    before = window.content_bytes()
    window.finish(window.start(100, 20), 2, 20.001, 100)
    assert window.content_bytes() >= 0.9 * before


@pytest.mark.parametrize(("compression", "bytes_per_s"), [(False, 1e6), (True, 1e9)])
def test_compression_is_not_requested_if_it_is_off_or_the_link_is_fast(compression, bytes_per_s):
    window = FetchWindow(compression=compression)
    download(window, 20_000_000, bytes_per_s, lambda _: 0.001)
    assert window.hold(GROUP_BYTES).zstd_bytes_max == 0


def test_a_rate_limit_keeps_the_window_small():
    window = FetchWindow(limit_bytes_per_s=400_000)
    download(window, 2_000_000, 1e9, lambda _: 0.001)
    assert window.content_bytes() < 100_000

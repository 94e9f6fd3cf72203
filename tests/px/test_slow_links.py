"""Compression, the move from QUIC to TCP, and the writer's window."""

import asyncio
import random

import pytest

from rmb_peer.protocol.compression import compress
from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.api.clients import Window
from rmb_peer.px.codec import Malformed, decode_message
from rmb_peer.px.transport import connection, peers, quic
from rmb_peer.px.transport.compressed import PLAIN_BYTES_MAX, compress_frame
from rmb_peer.px.transport.connection import CONSUMED_BYTES, MemberConnection
from rmb_peer.px.transport.handshake import LENGTH, frame
from rmb_peer.px.transport.streams import Stream
from tests.support.waiting import until


@pytest.fixture
def slow(monkeypatch):
    monkeypatch.setattr(peers, "SLOW_ROUND_TRIP_S", 0)


def packed(data: bytes) -> bytes:
    return pb.Message(compressed=data).SerializeToString()


async def receive(data: bytes, take, write=len, *, compression=True) -> None:
    reader = asyncio.StreamReader()
    end = MemberConnection(Stream(reader, write, pytest.fail, "tcp"), pb.Card(), first=True, is_trusted=lambda: True)
    end.compression = compression
    reader.feed_data(data)
    reader.feed_eof()
    await end.read(take)


@pytest.mark.slow
@pytest.mark.parametrize("setting", ["auto", "off"])
async def test_compression_needs_both_members(members, slow, monkeypatch, setting):
    """With `off`, a member presents the same card as an older release."""
    sizes = []
    monkeypatch.setattr(peers, "compress_frame", lambda plain: sizes.append(len(plain)) or compress_frame(plain))
    members.make("ab")
    members.edit("b", lambda content: content["log"].update(compression=setting))
    members.start("ab")
    for name in "ab":
        await members.fill(name, 1)
    await until(lambda: members.words["a"].words == members.words["b"].words == ["0", "0"])
    assert bool(sizes) == (setting == "auto")


async def test_flow_control_counts_the_original_size():
    plain, found, written = frame(bytes(CONSUMED_BYTES)), [], []
    assert len(compress_frame(plain)) < 100
    with pytest.raises(EOFError):
        await receive(compress_frame(plain), found.append, written.append)
    assert found == [bytes(CONSUMED_BYTES)]
    assert [decode_message(one[LENGTH.size :])[1] for one in written] == [len(plain)]


async def test_parts_of_a_large_message_are_acknowledged(monkeypatch):
    monkeypatch.setattr(connection, "PROGRESS_S", 0)
    reader, written = asyncio.StreamReader(), []
    end = MemberConnection(
        Stream(reader, written.append, pytest.fail, "tcp"), pb.Card(), first=True, is_trusted=lambda: True
    )
    reading = asyncio.ensure_future(end.read(pytest.fail))
    for part in (LENGTH.pack(1000), bytes(100)):
        reader.feed_data(part)
        await until(lambda: end.has_arrivals)
    assert [decode_message(one[LENGTH.size :])[1] for one in written] == [104]
    reading.cancel()


def test_what_is_too_large_or_random_stays_plain():
    for data in (bytes(PLAIN_BYTES_MAX + 1), random.Random(1).randbytes(1000)):
        assert compress_frame(frame(data)) == frame(data)


@pytest.mark.parametrize("fault", ["damaged", "cut", "too large", "nested", "not agreed"])
async def test_a_bad_compressed_message_is_malformed(fault):
    good = packed(compress(pb.Message(consumed=1, cluster="c" * 500).SerializeToString()))
    message = {
        "damaged": packed(b"no zstd"),
        "cut": good[:-1],
        "too large": packed(compress(bytes(PLAIN_BYTES_MAX + 1))),
        "nested": packed(compress(packed(bytes(500)))),
        "not agreed": good,
    }[fault]
    with pytest.raises(Malformed):
        await receive(frame(message), decode_message, compression=fault != "not agreed")


@pytest.mark.slow
async def test_tcp_takes_over_from_throttled_quic(members, slow, monkeypatch):
    throttled = []
    monkeypatch.setattr(quic._Connection, "_is_throttled", lambda self: bool(throttled))
    members.make("ab", carrier="quic")
    members.start("ab")
    await members.fill("a", 1)
    assert members["a"].status()["carriers"] == {"b": "quic"}
    throttled.append(True)
    await members.fill("b", 3)
    await until(lambda: [members[name].status()["carriers"] for name in "ab"] == [{"b": "tcp"}, {"a": "tcp"}])
    assert await members["a"].submit(b"last") == 5


def test_the_window_follows_the_rate_of_commits():
    now_s, piece = 0.0, [bytes(50_000)]
    window = Window(lambda: now_s)
    for bytes_per_s, least, most in ((1e5, 200_000, 400_000), (1e9, Window.BYTES, Window.BYTES)):
        for close in [window.open(piece) for _ in range(80)]:
            now_s += len(piece[0]) / bytes_per_s
            close()
        assert least <= window.bytes_max <= most


@pytest.mark.parametrize(("commit_s", "pauses"), [(0.001, True), (0.5, False)])
async def test_a_long_link_gets_more_messages(commit_s, pauses):
    now_s = 0.0
    window = Window(lambda: now_s)
    close = window.open([b"x"])
    now_s += commit_s
    close()
    window.open([b"x"] * Window.MESSAGES)
    waiting = asyncio.ensure_future(window.wait_below())
    await asyncio.sleep(0)
    assert waiting.cancel() == pauses

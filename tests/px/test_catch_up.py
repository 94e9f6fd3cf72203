"""How old entries travel: their pace, their line, and its frames."""

import asyncio
import socket
from contextlib import ExitStack

import pytest

from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.catch_up import BESIDE_BYTES_PER_S, LEAD, MAKE_UP_S, Pace
from rmb_peer.px.codec import Malformed
from rmb_peer.px.core import acceptor
from rmb_peer.px.transport import connection
from rmb_peer.px.transport.handshake import LENGTH, frame
from rmb_peer.px.transport.streams import Stream
from tests.support.waiting import until

PIECE = 1_000_000


@pytest.mark.parametrize(
    ("new_bytes", "took_s"),
    [(0, 0), (-PIECE, 0), (PIECE // LEAD, 0), (1000, 500 * PIECE / BESIDE_BYTES_PER_S - MAKE_UP_S)],
    ids=["idle order", "new segment", "order that would run away", "beside the order"],
)
def test_the_pace(new_bytes, took_s):
    pace, now_s = Pace(), 0.0
    for _ in range(500):
        now_s += pace.pause_s(PIECE, new_bytes, now_s)
    assert now_s == pytest.approx(took_s)


def test_an_order_that_is_held_up_for_a_moment_is_not_idle():
    pace, now_s = Pace(), 0.0
    for new_bytes in [1000, 0, 1000, -PIECE] * 125:
        now_s += pace.pause_s(PIECE, new_bytes, now_s)
    assert now_s == pytest.approx(500 * PIECE / BESIDE_BYTES_PER_S - MAKE_UP_S)
    assert [pace.pause_s(PIECE, 0, now_s + 1) for _ in range(100)] == [0] * 100
    assert pace.pause_s(PIECE, 1000, now_s + 1) == pytest.approx(PIECE / BESIDE_BYTES_PER_S)


async def test_a_spare_line_stays_while_a_piece_trickles_in():
    reader, found, closed = asyncio.StreamReader(), [], []
    end = connection.MemberConnection(
        Stream(reader, len, lambda: closed.append(True), "tcp"),
        pb.Card(),
        first=False,
        is_trusted=lambda: True,
        spare=True,
    )
    reading = asyncio.ensure_future(end.read(found.append))

    async def seconds(arrivals):
        for data in arrivals:
            reader.feed_data(data)
            await asyncio.sleep(0)
            end.tick()

    piece = frame(bytes(PIECE))
    await seconds(piece[at : at + 10_000] for at in range(0, len(piece), 10_000))
    assert (found, closed) == ([bytes(PIECE)], [])
    await seconds([frame(b"alive")] * connection.SPARE_TICKS)
    assert closed
    reading.cancel()


@pytest.mark.ci_rows("True")
@pytest.mark.slow
@pytest.mark.parametrize("tcp_gets_through", [True, False])
async def test_who_lacks_much_fetches_over_tcp_if_it_can(members, monkeypatch, tcp_gets_through):
    """The agreement stays on QUIC, and the spare line ends when it is not needed."""
    monkeypatch.setattr(acceptor, "KEPT_BYTES", 1)
    members.make("abc", carrier="quic")
    with ExitStack() as stack:
        for name in "" if tcp_gets_through else "ab":
            stack.enter_context(socket.create_server(("127.0.0.1", members.settings(name).port)))
        members.start("abc")
        await members.vote("abc")
        await members.stop("c")
        for number in range(12):
            await members["a"].submit(b"%-600000d" % number)
        members.start("c")
        await until(lambda: members.words["c"].words == [str(number) for number in range(12)])

    def spares():
        return [one for one in members["c"]._links._all_connections() if one.stream.carrier == "tcp"]

    await until(lambda: bool(spares()) == tcp_gets_through)
    assert {carrier for name in "abc" for carrier in members[name].status()["carriers"].values()} == {"quic"}
    monkeypatch.setattr(connection, "SPARE_TICKS", 1)
    await until(lambda: not spares())
    assert await members["c"].submit(b"last") == 13


@pytest.mark.parametrize("step", range(1, 12))
async def test_frames_come_in_any_pieces(step):
    reader, messages, found = asyncio.StreamReader(), [b"one", b"", b"a longer one" * 3, b"x"], []
    end = connection.MemberConnection(
        Stream(reader, len, pytest.fail, "tcp"), pb.Card(), first=True, is_trusted=lambda: True
    )
    data = b"".join(map(frame, messages))
    reading = asyncio.ensure_future(end.read(found.append))
    for at in range(0, len(data), step):
        reader.feed_data(data[at : at + step])
        await asyncio.sleep(0)
    reader.feed_data(LENGTH.pack(connection.MESSAGE_BYTES_MAX))
    reader.feed_data(frame(b"behind the error"))
    with pytest.raises(Malformed, match="are allowed"):
        await reading
    assert found == messages

"""Reading a stream of a real NATS server in order, from any place, whatever happens to server and stream."""

import asyncio

import pytest
from nats.aio.client import ServerVersion
from nats.protocol.command import hpub_cmd, pub_cmd

from rmb_peer.bridges.core.headers import serialize
from rmb_peer.bridges.nats.cursor import BATCH_MESSAGES, Cursor, place_of
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.nats.pulls import StreamGone
from rmb_peer.bridges.nats.stream import nanoseconds, stream_facts
from tests.support.nats import connected, make_stream, nats_server
from tests.support.waiting import NEVER_S, PATIENCE_S

pytestmark = pytest.mark.slow


@pytest.fixture
async def nats(tmp_path):
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "PLANT", "plant.>")
        yield server, connection


async def publish(connection, subject, payload=b"", headers=()):
    """Return once the stream has stored the message. A flush would prove only that the server has read it."""
    client = await connection.client()
    block = serialize(headers)
    inbox = client.new_inbox()
    acknowledgements = await client.subscribe(inbox)
    await client.write(hpub_cmd(subject, inbox, block, payload) if block else pub_cmd(subject, inbox, payload))
    assert b'"error"' not in (await acknowledgements.next_msg(PATIENCE_S)).data
    await acknowledgements.unsubscribe()


async def read_all(cursor, bytes_max=1 << 20):
    found = []
    while messages := await cursor.read(bytes_max, 0):
        found += messages
    return found


async def test_messages_come_in_order_with_all_their_headers(nats):
    _, connection = nats
    headers = ((b"Trace-Id", b"a"), (b"Trace-Id", b"b"), (b"x", "ü".encode()), (b"Empty", b""))
    for number in range(5):
        await publish(connection, f"plant.{number}", str(number).encode(), headers[:number])
    cursor = Cursor(connection, "PLANT", (), 0)
    await cursor.open()
    found = await read_all(cursor)
    assert [(one.sequence, one.subject, one.payload, one.headers) for one in found] == [
        (number + 1, f"plant.{number}", str(number).encode(), headers[:number]) for number in range(5)
    ]
    assert (cursor.position, cursor.pending) == (5, 0)
    await cursor.close()


@pytest.mark.parametrize(
    ("filters", "wanted"),
    [
        (("plant.a.*",), [1, 3]),
        (("plant.a.*", "plant.b"), [1, 2, 3]),
        (("plant.a.*", "plant.*.x"), [1, 3, 4]),  # they overlap, which the server refuses
        ((), [1, 2, 3, 4]),
    ],
)
@pytest.mark.parametrize("version", ["2.9.10", ""])
async def test_filters(nats, filters, wanted, version, monkeypatch):
    """A server 2.9 takes one filter: it gets one that covers all, and the rest is left out here."""
    _, connection = nats
    if version:
        old = ServerVersion(version)
        monkeypatch.setattr(type(await connection.client()), "connected_server_version", old)
    for subject in ("plant.a.x", "plant.b", "plant.a.y", "plant.c.x"):
        await publish(connection, subject)
    cursor = Cursor(connection, "PLANT", filters, 0)
    await cursor.open()
    assert [one.sequence for one in await read_all(cursor)] == wanted


async def test_a_question_waits_for_news(nats):
    _, connection = nats
    cursor = Cursor(connection, "PLANT", ("plant.*",), 0)
    await cursor.open()
    waiting = asyncio.create_task(cursor.read(1 << 20, NEVER_S))
    for number in range(3):
        await publish(connection, "plant.a", bytes([number]))
        (message,) = await asyncio.wait_for(waiting, PATIENCE_S)
        assert message.payload == bytes([number])
        waiting = asyncio.create_task(cursor.read(1 << 20, NEVER_S))
    waiting.cancel()


async def test_bytes_of_an_answer_are_bounded(nats):
    _, connection = nats
    for _ in range(10):
        await publish(connection, "plant.a", bytes(1000))
    cursor = Cursor(connection, "PLANT", (), 0)
    await cursor.open()
    assert [len(await cursor.read(most, 0)) for most in (1, 2500, 10_000, 1)] == [1, 2, 7, 0]


async def test_more_than_a_batch(nats):
    _, connection = nats
    client = await connection.client()
    for number in range(BATCH_MESSAGES + 9):
        await client.publish("plant.a", str(number).encode())
    await publish(connection, "plant.a", str(BATCH_MESSAGES + 9).encode())  # acknowledged, so all are stored
    cursor = Cursor(connection, "PLANT", (), 0)
    await cursor.open()
    assert [int(one.payload) for one in await read_all(cursor)] == list(range(BATCH_MESSAGES + 10))


async def test_a_killed_server_is_read_on_from_the_same_place(nats):
    server, connection = nats
    for number in range(4):
        await publish(connection, "plant.a", bytes([number]))
    cursor = Cursor(connection, "PLANT", (), 0)
    await cursor.open()
    first = await cursor.read(1, 0)
    await server.restart()
    async with asyncio.timeout(PATIENCE_S):
        while not connection.up.is_set() or (await connection.client()).is_closed:
            await asyncio.sleep(0.01)  # polls a real connection
    again = Cursor(connection, "PLANT", (), first[-1].sequence)
    await again.open()
    assert [one.payload for one in await read_all(again)] == [b"\x01", b"\x02", b"\x03"]


async def test_a_deleted_stream_is_named(nats):
    _, connection = nats
    cursor = Cursor(connection, "PLANT", (), 0)
    await cursor.open()
    made = (await stream_facts(connection, "PLANT")).incarnation_ns
    waiting = asyncio.create_task(cursor.read(1, NEVER_S))
    await asyncio.sleep(0)
    await connection.api("STREAM.DELETE.PLANT")
    with pytest.raises(StreamGone):
        await asyncio.wait_for(waiting, PATIENCE_S)
    with pytest.raises(StreamGone, match="PLANT: stream not found"):
        await stream_facts(connection, "PLANT")
    await make_stream(connection, "PLANT", "plant.>")
    assert (await stream_facts(connection, "PLANT")).incarnation_ns > made


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("2026-12-18T17:30:25.123456789Z", 1_797_615_025_123_456_789),
        ("2026-12-18T17:30:25Z", 1_797_615_025_000_000_000),
        ("2026-12-18T18:30:25.5+01:00", 1_797_615_025_500_000_000),
    ],
)
def test_times_of_the_server(text, expected):
    assert nanoseconds(text) == expected


def test_places_in_both_forms():
    assert place_of("$JS.ACK.S.C.1.7.3.99.4") == (7, 3, 99, 4)
    assert place_of("$JS.ACK._.hash.S.C.1.7.3.99.4.random") == (7, 3, 99, 4)
    with pytest.raises(ValueError, match="acknowledgement subject"):
        place_of("_INBOX.x")

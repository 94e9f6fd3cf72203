"""Cursors on real servers with large and malformed messages, consumer limits, restarts and missing permissions."""

import asyncio

import pytest
from nats.protocol.command import hpub_cmd

from rmb_peer.bridges.core.records import Record, decode, encode, why_unstorable
from rmb_peer.bridges.nats.budget import BUDGET_BYTES, UNSENT_BYTES, Budget
from rmb_peer.bridges.nats.connection import NatsDenied, NatsUnavailable
from rmb_peer.bridges.nats.cursor import WAITING_BYTES, Cursor
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.nats.peeker import reader
from rmb_peer.bridges.nats.pulls import StreamGone
from rmb_peer.bridges.nats.stream import stream_facts
from tests.bridges.nats.test_cursor import read_all
from tests.support.nats import connected, make_stream, nats_server
from tests.support.waiting import PATIENCE_S

MIB = 1 << 20


@pytest.fixture
async def nats(tmp_path):
    settings = f"max_payload: 8MB\njetstream {{ store_dir: '{tmp_path}', limits {{ max_request_batch: 7 }} }}"
    async with nats_server(tmp_path, settings) as server, connected(NatsLogin((server.url,))) as connection:
        yield server, connection


async def opened(connection, stream, filters=(), after=0):
    cursor = reader(connection, await stream_facts(connection, stream), filters, after)
    await cursor.open()
    return cursor


async def consumers(connection, stream):
    return (await connection.api(f"STREAM.INFO.{stream}"))["state"]["consumer_count"]


@pytest.mark.slow
async def test_messages_of_any_size_arrive_within_the_limits_of_server_and_stream(nats):
    _, connection = nats
    await make_stream(connection, "S", "s", consumer_limits={"inactive_threshold": 20 * 10**9, "max_ack_pending": 2})
    sizes = [0] * 20 + [WAITING_BYTES, 8 * MIB, 1, MIB, MIB - 100, 5]
    cursor = await opened(connection, "S")

    async def follow():
        found = []
        while len(found) < len(sizes):
            found += await cursor.read(MIB, 30)
        return found

    following = asyncio.create_task(follow())
    for size in sizes:
        await connection.request("s", bytes(size))
    assert [len(one.payload) for one in await asyncio.wait_for(following, PATIENCE_S)] == sizes
    backlog = await opened(connection, "S")
    assert [len(one.payload) for one in await read_all(backlog)] == sizes
    await cursor.close()
    await backlog.close()
    assert await consumers(connection, "S") == 0


async def test_a_cursor_pulls_no_more_than_it_was_asked_for(nats):
    _, connection = nats
    await make_stream(connection, "S", "s")
    for _ in range(7):
        await connection.request("s", bytes(400_000))
    cursor = await opened(connection, "S")
    assert (len(await cursor.read(MIB, 0)), cursor.pending) == (2, 5)
    (info,) = (await connection.api("CONSUMER.LIST.S"))["consumers"]
    assert info["num_pending"] == 5


@pytest.mark.release
async def test_many_cursors_share_one_budget(nats):
    _, connection = nats
    await make_stream(connection, "S", "s")
    await connection.request("s", bytes(3 * MIB))
    held = []

    async def serve():
        cursor = await opened(connection, "S")
        (message,) = await cursor.read(MIB, 30)
        held.append(message.size_bytes)
        await connection.api("INFO")  # stands for sending the response
        peak = sum(held)
        held.pop()
        return peak

    assert max(await asyncio.gather(*(serve() for _ in range(24)))) <= BUDGET_BYTES


async def test_a_long_send_queue_pauses_only_the_requests_that_would_join_it():
    budget, queue = Budget(10), [10]

    async def serve():
        UNSENT_BYTES.set(lambda: sum(queue))
        await budget.reserve(1)

    serving = asyncio.create_task(serve())
    await asyncio.create_task(budget.reserve(10))
    assert not serving.done()
    queue.clear()
    await asyncio.wait_for(serving, PATIENCE_S)


async def test_a_cancelled_reservation_does_not_block_the_others():
    budget = Budget(10)
    await budget.reserve(6)
    large, small = (asyncio.create_task(budget.reserve(size)) for size in (100, 4))
    await asyncio.sleep(0)
    assert not small.done()
    large.cancel()
    await asyncio.wait_for(small, PATIENCE_S)


@pytest.mark.parametrize("retention", ["limits", "workqueue"])
async def test_malformed_messages_affect_only_themselves(nats, retention):
    _, connection = nats
    await make_stream(connection, "S", "s.>", retention=retention)
    client = await connection.client()
    for subject in (b"s.caf\xe9", b"s.a\x0cb", b"s.*", b"s.>"):
        await client.write(b"PUB %s 0\r\n\r\n" % subject)
    for block in (b"NATS/1.0\r\nError: failed\r\n  at line 2\r\n\r\n", b"junk\r\n\r\n"):
        await client.write(hpub_cmd("s.a", "", block, b""))
    await client.write(hpub_cmd("s.köln", "", b"NATS/1.0\r\nSt\xc3\xa4dt: K\xf6ln\r\n\r\n", b""))
    await connection.request("s.last", b"")
    found = await read_all(await opened(connection, "S"))
    records = [decode(encode(Record("n", bytes(32), "S", 1, *one[:5]))) for one in found]
    assert [why_unstorable(one, bytes(64)) is None for one in records] == [False] * 6 + [True] * 2
    assert (records[6].subject, records[6].headers) == ("s.köln", ((b"St\xc3\xa4dt", b"K\xf6ln"),))
    assert connection.is_current(client)


@pytest.mark.slow
@pytest.mark.parametrize("retention", ["limits", "workqueue"])
async def test_a_reader_ends_when_its_stream_is_recreated_or_its_server_restarts(nats, retention):
    server, connection = nats
    await make_stream(connection, "S", "s", retention=retention)
    cursor = await opened(connection, "S")
    await connection.api("STREAM.DELETE.S")
    await make_stream(connection, "S", "s", retention=retention)
    await connection.request("s", b"of another stream")
    with pytest.raises(StreamGone):
        await cursor.read(MIB, 30)
    cursor, before = await opened(connection, "S"), await connection.client()
    await server.restart()
    async with asyncio.timeout(PATIENCE_S):
        while await connection.client() is before:
            await asyncio.sleep(0.01)  # polls a real connection
    with pytest.raises(NatsUnavailable):
        await cursor.read(MIB, 30)


async def test_a_permissions_error_belongs_to_its_request(tmp_path):
    denied = '{publish: {deny: ["$JS.API.STREAM.INFO.Secret", "$JS.API.CONSUMER.MSG.>"]}, subscribe: {deny: ["no.>"]}}'
    settings = f"authorization {{ users: [{{user: u, password: p, permissions: {denied}}}] }}"
    async with nats_server(tmp_path, settings) as server:
        async with connected(NatsLogin((server.url,), "u", "p")) as connection:
            await make_stream(connection, "S", "s")
            results = await asyncio.gather(
                stream_facts(connection, "Secret"), stream_facts(connection, "S"), return_exceptions=True
            )
            assert str(results[0]).endswith("to publish to $JS.API.STREAM.INFO.Secret")
            assert results[1].name == "S"
            cursor = Cursor(connection, "S", (), 0)
            await cursor.open()
            with pytest.raises(NatsDenied, match=r"MSG\.NEXT\.S"):
                await cursor.read(MIB, 30)
            reports = asyncio.Queue()
            listening = asyncio.create_task(connection.listen("no.events", lambda _: None, reports.put_nowait))
            assert "subscribe to no.events" in await reports.get()
            listening.cancel()
            assert connection.last_error == ""
        async with connected(NatsLogin((server.url,), "u", "p", inbox_prefix="no")) as connection:
            for _ in range(2):
                with pytest.raises(NatsDenied, match=r"subscribe to no\."):
                    await stream_facts(connection, "S")


@pytest.mark.slow
@pytest.mark.parametrize(("filters", "wanted"), [((), [1, 3, 5]), (("s.a",), [1, 5]), (("s.a",), [4, 5, 6])])
async def test_gaps_in_a_work_queue_are_counted(nats, filters, wanted):
    _, connection = nats
    await make_stream(connection, "S", "s.>", retention="workqueue")
    cursor = await opened(connection, "S", filters)
    for subject in ("s.a", "s.a", "s.b", "s.a", "s.a", "s.a"):
        await connection.request(subject, b"")
    for sequence in (2, 4, 6) if 1 in wanted else (1, 2, 3):
        await connection.api("STREAM.MSG.DELETE.S", {"seq": sequence})
    assert [one.sequence for one in await read_all(cursor)] == wanted
    assert (cursor.take_missed(), cursor.take_missed(), cursor.position) == (3, 0, 6)

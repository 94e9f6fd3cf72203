"""Storing records in a real JetStream: in order, once, and what to say when that does not work."""

import asyncio
import os
import signal
from contextlib import suppress

import pytest
from nacl.signing import SigningKey

from rmb_peer.bridges.core.records import Record, encode, from_stored
from rmb_peer.bridges.core.signatures import Verifier, sign
from rmb_peer.bridges.core.stores import stored_subject
from rmb_peer.bridges.nats.connection import NatsUnavailable
from rmb_peer.bridges.nats.cursor import Cursor
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.nats.target import NotStored, StreamPosition, Target
from tests.support.nats import connected, make_stream, nats_server
from tests.support.waiting import until

KEY = SigningKey(bytes(range(32)))
AUTHOR = bytes(KEY.verify_key)


@pytest.fixture
async def nats(tmp_path):
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as connection:
        yield connection


def signed(sequence, subject="plant.a", payload=b"", headers=()):
    record = Record("net", AUTHOR, "ORIGIN", 7, sequence, 5, subject, headers, payload)
    return record, *sign(KEY, [encode(record)])


async def store(target, records):
    return [(record.sequence, place) async for confirmed in target.store(records) for record, place in confirmed]


async def stored(connection, stream="PLANT"):
    cursor = Cursor(connection, stream, (), 0)
    await cursor.open()
    found = []
    while messages := await cursor.read(1 << 20, 0):
        found += messages
    return found


@pytest.mark.slow
async def test_the_subject_behind_a_transform_is_predicted_as_the_server_stores_it(nats):
    subjects = ["plant.a", "plant.a.b", "plant.$2.{{b}}.c.d", "plant.-ab--cde-.fghi"]
    transforms = (
        {"src": "", "dest": "$KV.>"},
        {"src": "plant.>", "dest": "t.>"},
        {"src": "plant.a", "dest": "t"},
        {"src": "plant.*.*", "dest": "t.$2.x$1"},
        {"src": "plant.*.*.>", "dest": "{{Wildcard(2)}}.{{wildcard(1)}}.$1.>"},
        {"src": "plant.*.*", "dest": "t.{{partition(1000,2,1)}}.{{Partition(7,1)}}.{{partition(1000)}}"},
        {"src": "plant.*.*", "dest": "t.{{split(1,-)}}.{{left(1,2)}}.{{right(2,3)}}"},
        {"src": "plant.*.*", "dest": "t.{{splitFromLeft(1,2)}}.{{SplitFromRight(2,1)}}"},
        {"src": "plant.*.*", "dest": "t.{{sliceFromLeft(1,2)}}.{{sliceFromRight(1,4)}}.{{slicefromright(2,2)}}"},
    )
    for number, transform in enumerate(transforms):
        name = f"PLANT{number}"
        await make_stream(nats, name, "plant.>", subject_transform=transform)
        for subject in subjects:
            await nats.request(subject, b"")
        config = (await nats.api(f"STREAM.INFO.{name}"))["config"]
        assert [stored_subject(config, one) for one in subjects] == [one.subject for one in await stored(nats, name)]
        await nats.api(f"STREAM.DELETE.{name}")
    for dest in ("{{random(3)}}", "{{left(1,1)}}", "{{unknown(1,1)}}"):
        assert stored_subject({"subject_transform": {"src": "plant.*", "dest": dest}}, "plant.é") is None


@pytest.mark.slow
async def test_records_are_stored_once_and_in_order(nats):
    await make_stream(nats, "PLANT", "plant.>")
    control = ((b"Nats-Rollup", b"all"),)
    records = [signed(number, payload=bytes([number % 256]), headers=control) for number in range(1, 600)]
    assert [number for number, _ in await store(Target(nats), records)] == list(range(1, 600))
    assert await store(Target(nats), records[-3:]) == [
        (number, StreamPosition("PLANT", number)) for number in (597, 598, 599)
    ]
    found = [from_stored(one.subject, one.headers, one.payload) for one in await stored(nats)]
    assert found == records
    for record, signature in found:
        Verifier(AUTHOR).check(encode(record), signature)


async def test_what_was_stored_before_a_crash_is_found(nats):
    """Beyond the window in which the server knows message ids."""
    await make_stream(nats, "PLANT", "plant.>", duplicate_window=100_000_000)
    target = Target(nats)
    (_, place), *_ = await store(target, [signed(number) for number in range(1, 6)])
    await (await nats.client()).publish("plant.local", b"of somebody else")
    assert [record.sequence async for record in target.stored_since(place, AUTHOR, "ORIGIN")] == [2, 3, 4, 5]
    assert [record async for record in target.stored_since(place, AUTHOR, "OTHER")] == []


async def test_a_missing_stream_is_named(nats):
    with pytest.raises(NotStored, match=r"no stream takes the subject plant\.a"):
        await store(Target(nats), [signed(1)])


async def test_a_message_that_is_too_large_is_named(nats):
    await make_stream(nats, "PLANT", "plant.>")
    with pytest.raises(NotStored, match="raise its max_payload"):
        await store(Target(nats), [signed(1, payload=bytes(1024 * 1024))])


async def test_the_payload_limit_of_an_account_applies(tmp_path):
    settings = "accounts { A { jetstream: enabled, users: [{user: u, password: p}], limits { max_payload: 2000 } } }"
    async with nats_server(tmp_path, settings) as server, connected(NatsLogin((server.url,), "u", "p")) as nats:
        await make_stream(nats, "PLANT", "plant.>")
        with pytest.raises(NotStored, match="accepts 2000"):
            await store(Target(nats), [signed(1, payload=bytes(2000))])
        assert await store(Target(nats), [signed(2)]) == [(2, StreamPosition("PLANT", 1))]


@pytest.mark.slow
@pytest.mark.parametrize(
    "limit", ["limits { max_payload: 2000 } } }", "} }\nmax_payload: 2000"], ids=["account", "server"]
)
async def test_a_payload_limit_that_a_reload_has_raised_applies(tmp_path, monkeypatch, limit):
    async def is_stored():
        with suppress(NotStored, NatsUnavailable):
            return await store(Target(nats), [signed(1, payload=bytes(2000))])

    monkeypatch.setattr("rmb_peer.bridges.nats.connection.CHECK_LIMIT_EVERY_S", 0)
    settings = "accounts { A { jetstream: enabled, users: [{user: u, password: p}], " + limit
    async with nats_server(tmp_path, settings) as server, connected(NatsLogin((server.url,), "u", "p")) as nats:
        await make_stream(nats, "PLANT", "plant.>")
        client = await nats.client()
        assert not await is_stored()
        assert nats.is_current(client), "an unchanged limit must not interrupt other subscriptions"
        config = server.folder / "nats.conf"
        config.write_text(config.read_text().replace("max_payload: 2000", "max_payload: 9000"))
        os.kill(server.pid, signal.SIGHUP)
        await until(is_stored)


async def test_a_full_stream_stops_at_the_place(nats):
    await make_stream(nats, "PLANT", "plant.>", max_msgs=2, discard="new")
    target, done = Target(nats), []
    with pytest.raises(NotStored, match="maximum messages exceeded"):
        async for confirmed in target.store([signed(number) for number in range(1, 5)]):
            done += [record.sequence for record, _ in confirmed]
    assert done == [1, 2]
    await asyncio.sleep(0)


async def test_a_duplicate_of_a_message_that_was_never_stored_is_explained(nats):
    """The reply is that of a 2.10.26 cluster which has rejected the message before."""
    await make_stream(nats, "PLANT", "plant.>", no_ack=True)

    async def respond(message):
        await client.publish(message.reply, b'{"stream":"PLANT", "seq":0,"duplicate": true}')

    client = await nats.client()
    await client.subscribe("plant.a", cb=respond)
    with pytest.raises(NotStored, match="duplicate_window"):
        await store(Target(nats), [signed(1)])

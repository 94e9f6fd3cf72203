"""Messages from one cluster's stream to another's: live, from history, once, in order, whatever fails."""

import asyncio
import gc

import pytest

from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.positions import Step
from rmb_peer.bridges.messages.publications import PublicationChecks
from tests.support.bridges import sides
from tests.support.nats import make_stream
from tests.support.waiting import NEVER_S, PATIENCE_S, until

EVERYBODY = None


@pytest.fixture
async def pair(tmp_path):
    async with sides(tmp_path) as (a, b):
        for side in (a, b):
            await make_stream(side.connection, "PLANT", "plant.>")
        a.publish(Publication("plant.>", "PLANT", EVERYBODY))
        yield a, b


@pytest.fixture
def endless_polls(monkeypatch):
    """A long poll ends only because of a message."""
    monkeypatch.setattr("rmb_peer.bridges.messages.subscriber.WAIT_S", NEVER_S)
    monkeypatch.setattr("rmb_peer.bridges.core.requests.WAIT_S_MAX", NEVER_S)


@pytest.mark.slow
async def test_live(pair, endless_polls):
    """Exactly what matches, without waiting for the end of a long poll."""
    a, b = pair
    async with b.following(a, "plant.*.energy") as follower:
        await a.say("plant.berlin.energy", b"1")
        await b.until_stored("PLANT", 1)
        for number in range(2, 12):
            await a.say("plant.a.b.c", b"not wanted")
            await a.say("plant.berlin.energy", str(number).encode())
            await b.until_stored("PLANT", number)
        assert follower.last_error == ""
    assert [(one.subject, one.payload) for one in await b.stored("PLANT")] == [
        ("plant.berlin.energy", str(number).encode()) for number in range(1, 12)
    ]
    assert [one.author for one in await b.records("PLANT")] == [a.author] * 11


@pytest.mark.slow
async def test_an_idle_subscription_keeps_no_response_in_memory(pair, endless_polls):
    a, b = pair
    await a.say("plant.large", bytes(500_000))
    async with b.following(a, "plant.>") as follower, asyncio.timeout(PATIENCE_S):
        while not follower.counts["stored"] or any(type(one) is Step and one.records for one in gc.get_objects()):
            await asyncio.sleep(0.05)  # polls the heap
            gc.collect()


@pytest.mark.release
async def test_history_comes_once_and_in_order_over_crashes(pair):
    """B begins late, is killed again and again, and its positions are lost once."""
    a, b = pair
    client = await a.connection.client()
    for number in range(3000):
        await client.publish("plant.a", str(number).encode())
        await client.publish("plant.b", b"unrelated")
    await client.flush()
    for part in (500, 1100, 2300):
        async with b.following(a, "plant.a"):
            await b.until_stored("PLANT", part)
        if part == 1100:
            (b.folder / "positions.json").unlink()
    async with b.following(a, "plant.a"):
        await b.until_stored("PLANT", 3000)
        asked = b.asked
        await a.say("plant.a", b"3000")
        await b.until_stored("PLANT", 3001)
        assert b.asked - asked <= 3
    assert [int(one.payload) for one in await b.stored("PLANT")] == list(range(3001))


@pytest.mark.slow
async def test_a_stream_that_was_made_again(pair):
    """Its sequence begins at 1 once more; new messages arrive all the same."""
    a, b = pair
    async with b.following(a, "plant.>"):
        for number in range(3):
            await a.say("plant.a", bytes([number]))
        await b.until_stored("PLANT", 3)
        await a.connection.api("STREAM.DELETE.PLANT")
        await make_stream(a.connection, "PLANT", "plant.>")
        await a.say("plant.a", b"new")
        await b.until_stored("PLANT", 4)
    assert [one.payload for one in await b.stored("PLANT")] == [b"\x00", b"\x01", b"\x02", b"new"]


@pytest.mark.release
async def test_servers_that_are_killed(pair):
    """Both NATS servers die under traffic."""
    a, b = pair

    async def publish_all():
        for number in range(400):
            while True:
                try:
                    client = await a.connection.client()
                    answer = await client.request("plant.a", str(number).encode(), timeout=5)
                    assert b'"seq"' in answer.data
                    break
                except Exception:  # noqa: BLE001 - the server is being killed; the message is sent again
                    await asyncio.sleep(0.05)

    async with b.following(a, "plant.>"):
        publishing = asyncio.create_task(publish_all())
        await b.until_stored("PLANT", 50)
        await a.nats.restart()
        await b.until_stored("PLANT", 150)
        await b.nats.restart()
        await publishing
        expected = len(await a.stored("PLANT"))
        await b.until_stored("PLANT", expected)
    assert [one.payload for one in await b.stored("PLANT")] == [one.payload for one in await a.stored("PLANT")]


@pytest.mark.release
async def test_two_way(pair):
    """Nothing goes back where it came from."""
    a, b = pair
    b.publish(Publication("plant.>", "PLANT", EVERYBODY))
    async with a.following(b, "plant.>"), b.following(a, "plant.>"):
        for number in range(100):
            await a.say("plant.a", str(number).encode())
            await b.say("plant.b", str(number).encode())
        await a.until_stored("PLANT", 200)
        await b.until_stored("PLANT", 200)
        await a.say("plant.a", b"100")  # whatever goes back would arrive before these
        await b.say("plant.b", b"100")
        await a.until_stored("PLANT", 202)
        await b.until_stored("PLANT", 202)
    for side, other in ((a, b), (b, a)):
        assert len(await side.stored("PLANT")) == 202
        assert [(one.author, one.payload) for one in await side.records("PLANT")] == [
            (other.author, str(number).encode()) for number in range(101)
        ]


@pytest.mark.slow
async def test_identical_messages_are_kept_apart(pair):
    """The same subject, headers and payload a hundred times are a hundred messages."""
    a, b = pair
    async with b.following(a, "plant.>"):
        for _ in range(100):
            await a.say("plant.a", b"same")
        await b.until_stored("PLANT", 100)


@pytest.mark.slow
async def test_who_may_read(tmp_path):
    """Nobody by default; a refused twin hears why, and gets the messages as soon as it may."""
    async with sides(tmp_path) as (a, b):
        await make_stream(a.connection, "PLANT", "plant.>")
        await make_stream(b.connection, "PLANT", "plant.>")
        a.publish(Publication("plant.>", "PLANT"))
        await a.say("plant.a")
        async with b.following(a, "plant.>") as follower:
            await until(lambda: "may not read" in follower.last_error)
            assert follower.last_error == "twin 2 may not read plant.>: ask the publisher to add it"
            a.publish(Publication("plant.>", "PLANT", frozenset({2})))
            await b.until_stored("PLANT", 1)


@pytest.mark.slow
async def test_a_missing_target_stream_holds_everything_back(tmp_path):
    """The position does not move, and the reason is told."""
    async with sides(tmp_path) as (a, b):
        await make_stream(a.connection, "PLANT", "plant.>")
        a.publish(Publication("plant.>", "PLANT", EVERYBODY))
        for number in range(3):
            await a.say("plant.a", bytes([number]))
        async with b.following(a, "plant.>") as follower:
            await until(lambda: "no stream takes" in follower.last_error)
            await make_stream(b.connection, "PLANT", "plant.>")
            await b.until_stored("PLANT", 3)
        assert [one.payload for one in await b.stored("PLANT")] == [b"\x00", b"\x01", b"\x02"]


@pytest.mark.slow
async def test_others_hand_on_what_they_have_stored(tmp_path):
    """A is gone; C gets A's messages from B with A's signature, and nothing of B's own."""
    async with sides(tmp_path, 3) as (a, b, c):
        for side in (a, b, c):
            await make_stream(side.connection, "PLANT", "plant.>")
        a.publish(Publication("plant.>", "PLANT", EVERYBODY))
        async with b.following(a, "plant.>", readers=frozenset({3})) as follower:
            for number in range(50):
                await a.say("plant.a", str(number).encode())
                await b.say("plant.b", b"of B alone")
            await b.until_stored("PLANT", 100)
            b.publish(followers=[follower])
            a.reachable = False
            async with c.following(a, "plant.>", also=(2,)):
                await c.until_stored("PLANT", 50)
                a.reachable = True
                await a.say("plant.a", b"50")
                await c.until_stored("PLANT", 51)
                await c.connection.api("STREAM.PURGE.PLANT")
            async with c.following(a, "plant.>", also=(2,)):
                await a.say("plant.a", b"51")
                await c.until_stored("PLANT", 1)
        assert [one.payload for one in await c.stored("PLANT")] == [b"51"]
        assert {one.author for one in await c.records("PLANT")} == {a.author}


@pytest.mark.ci_rows("workqueue")
@pytest.mark.slow
@pytest.mark.parametrize("retention", ["workqueue", "interest"])
async def test_streams_whose_messages_are_used_up(tmp_path, retention):
    """They need `durable`, and are read without taking anything from the programs that work on them."""
    async with sides(tmp_path) as (a, b):
        await make_stream(a.connection, "PLANT", "plant.>", retention=retention)
        await make_stream(b.connection, "PLANT", "plant.>")
        worker = {"stream_name": "PLANT", "config": {"durable_name": "worker", "ack_policy": "explicit"}}
        await a.connection.api("CONSUMER.DURABLE.CREATE.PLANT.worker", worker)
        a.publish(Publication("plant.a", "PLANT", EVERYBODY))
        async with b.following(a, "plant.>") as follower:
            await until(lambda: "durable = true" in follower.last_error)
            assert (
                "durable = true" in (await PublicationChecks(a.connection)._check(a.server.publications)).popitem()[1]
            )
            # Another site's publication without `durable` does not affect this reader.
            others = Publication("plant.*", "PLANT", frozenset({9}))
            a.publish(Publication("plant.a", "PLANT", frozenset({2}), durable=True), others)
            for number in range(5):
                await a.say("plant.a", bytes([number]))
                await a.say("plant.b")
            await b.until_stored("PLANT", 5)
        assert [one.payload for one in await b.stored("PLANT")] == [bytes([number]) for number in range(5)]
        assert (await a.connection.api("STREAM.INFO.PLANT"))["state"]["messages"] == 10

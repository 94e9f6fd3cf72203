"""Positions follow a bridge when `--standby` or `redis` changes where it keeps them."""

import asyncio
import json
from dataclasses import replace

import pytest

from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.control import serve_commands
from rmb_peer.bridges.core.positions import Position
from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.state.former_stores import TakingOver
from rmb_peer.bridges.state.local_copy import COPY_FILE, LocalCopy, move_to_file
from rmb_peer.bridges.state.positions import FILE, KEY, SAVED_BY, STATUS, FilePositions, open_positions
from rmb_peer.commands.bridge.status import running_status
from rmb_peer.protocol.errors import OtherError
from rmb_peer.store.library import open_redis
from tests.support.bridge_programs import running, two_clusters
from tests.support.ports import CLOSED
from tests.support.scripted_streams import SavedPositions
from tests.support.services import valkey
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("own", "former", "is_taken"),
    [
        (Progress(Position(1, 3, 30)), Progress(Position(1, 5, 50)), True),
        (Progress(Position(1, 5, 50)), Progress(Position(1, 3, 30)), False),
        pytest.param(Progress(Position(1, 3, 30), generation=1), Progress(Position(1, 5, 50)), False, id="rewound"),
        pytest.param(Progress(Position(1, 5, 50)), Progress(Position(1, 3, 70), generation=1), True, id="restored"),
        (Progress(Position(1, 5)), Progress(Position(1, 3, 30)), False),
    ],
)
async def test_a_former_position_counts_only_if_it_is_further(own, former, is_taken):
    positions = TakingOver(SavedPositions(p=own.to_text(), key="new"), SavedPositions(p=former.to_text(), key="old"))
    assert Progress.from_text(await positions.load("p")).position == (former if is_taken else own).position
    assert await positions.load("key") == "new"


@pytest.mark.release
async def test_no_change_of_the_store_repeats_a_message(tmp_path):
    async with two_clusters(tmp_path) as (relay, there, here), valkey(tmp_path / "valkey") as (redis, _):
        common = BridgeSettings(relays=(relay.url,), register=True, data=tmp_path / "publisher")
        offered = (Publication("plant.>", "PLANT", None),)
        async with running(replace(common, nats=NatsLogin((there.nats.url,)), publish=offered), 1) as publisher:
            twin = await until(lambda: publisher.twin)
            wanted = (SubscriptionSettings("plant.>", "PLANT", twin=twin.id),)
            plain = replace(common, nats=NatsLogin((here.nats.url,)), subscribe=wanted, data=tmp_path / "plain")
            idle = replace(plain, standby=True, data=tmp_path / "idle", configured_data=plain.data, subscribe=())
            other = replace(plain, standby=True, data=tmp_path / "other")
            first, second = (replace(plain, redis=f"{redis.url}?db={database}") for database in (0, 1))
            stores = (plain, idle, other, plain, idle, other, plain, first, second, plain, first, idle, other)
            for settings in stores:
                async with running(settings, 2) as bridge:
                    await until(lambda: bridge.twin)
                    if settings.subscribe:
                        await there.say("plant.a")
                        await here.until_stored("PLANT", 1)
                        assert await until(lambda: bridge.status()["subscribed"][0]["counts"].get("stored")) == 1
                await here.connection.api("STREAM.PURGE.PLANT")


def stored_by(bridge):
    return sum(one["counts"].get("stored", 0) for one in bridge.status()["subscribed"])


@pytest.mark.slow
@pytest.mark.parametrize("is_restored", [False, True], ids=["emptied", "restored"])
async def test_the_same_redis_decides_what_is_copied_again(tmp_path, is_restored):
    async with two_clusters(tmp_path) as (relay, there, here), valkey(tmp_path / "valkey") as (redis, _):
        common = BridgeSettings(relays=(relay.url,), register=True, data=tmp_path / "publisher")
        offered = (Publication("plant.>", "PLANT", None),)
        async with (
            running(replace(common, nats=NatsLogin((there.nats.url,)), publish=offered), 1) as publisher,
            open_redis(redis.url) as client,
        ):
            twin = await until(lambda: publisher.twin)
            wanted = (SubscriptionSettings("plant.>", "PLANT", twin=twin.id),)
            reader = replace(common, nats=NatsLogin((here.nats.url,)), subscribe=wanted, redis=redis.url)
            reader = replace(reader, data=tmp_path / "reader")

            async def copy_and_consume(count):
                """The bridge also counts a copy that NATS drops within its `duplicate_window`."""
                async with running(reader, 2) as bridge:
                    await until(lambda: stored_by(bridge) == count)
                await here.connection.api("STREAM.PURGE.PLANT")

            await there.say("plant.a")
            await copy_and_consume(1)
            snapshot = await client.hgetall(KEY)
            await there.say("plant.b")
            await copy_and_consume(1)
            await client.delete(KEY)
            if is_restored:
                await client.hset(KEY, mapping=snapshot)
            await copy_and_consume(1 if is_restored else 2)
            assert not (reader.data / FILE).exists(), "after a rollback, 0.9.0 would prefer that file to Redis"


async def start_with(data, url, **in_redis):
    """Return what Redis holds after a run in which the bridge asks for no position."""
    store = SavedPositions(**in_redis)
    await LocalCopy(store, url, data, b"author").update()
    return store


@pytest.mark.parametrize(
    ("url", "is_taken"),
    [
        ("redis://first", False),
        ("redis://user:secret@first?socket_timeout=5", False),
        ("redis://first/1", True),
        ("redis://first?db=1", True),
        ("redis://second", True),
    ],
)
async def test_the_copy_is_taken_over_once_and_only_by_another_redis(tmp_path, url, is_taken):
    await start_with(tmp_path, "redis://first", p="saved")
    assert await start_with(tmp_path, url) == ({"p": "saved"} if is_taken else {})
    assert await start_with(tmp_path, url) == {}
    assert "secret" not in (tmp_path / COPY_FILE).read_text()


async def test_the_copy_goes_back_with_its_redis(tmp_path):
    for sequence in (5, 3):
        await start_with(tmp_path, "redis://first", p=Progress(Position(1, sequence)).to_text())
    taken = Progress.from_text((await start_with(tmp_path, "redis://second"))["p"])
    assert (taken.position, taken.is_restored) == (Position(1, 3), True)


@pytest.mark.parametrize(("url", "sequence"), [("redis://restored", 3), ("redis://first", 5)])
async def test_the_copy_overrides_positions_only_in_a_redis_that_the_bridge_has_left(tmp_path, url, sequence):
    old, new = (Progress(Position(1, number)).to_text() for number in (3, 5))
    await start_with(tmp_path, "redis://first", p=old)
    await start_with(tmp_path, "redis://second")
    await start_with(tmp_path, "redis://second", p=new, q="added")
    held = await start_with(tmp_path, url, p=old)
    assert (Progress.from_text(held["p"]).position, held["q"]) == (Position(1, sequence), "added")


async def test_the_copy_outlasts_a_start_with_an_unreachable_redis(tmp_path):
    await start_with(tmp_path, "redis://first", p="saved")
    async with open_positions(url := f"redis://127.0.0.1:{CLOSED}", tmp_path) as unreachable:
        await LocalCopy(unreachable, url, tmp_path, b"author").update()
    assert await start_with(tmp_path, url) == {"p": "saved"}


@pytest.mark.parametrize("damaged", ["", "[]", "{}", '{"author": "617574686f72", "redis": "", "values": {"p": 1}}'])
async def test_a_damaged_copy_is_replaced(tmp_path, damaged):
    (tmp_path / COPY_FILE).write_text(damaged)
    assert await start_with(tmp_path, "redis://first", q="saved") == {"q": "saved"}
    assert await start_with(tmp_path, "redis://second") == {"q": "saved"}


async def test_the_copy_becomes_the_file_only_when_its_redis_is_left(tmp_path):
    await start_with(tmp_path, "redis://first", p="saved")
    await move_to_file(tmp_path, "redis://first", b"author")
    assert not (tmp_path / FILE).exists()
    (tmp_path / FILE).write_text("damaged")
    with pytest.raises(OtherError):
        await move_to_file(tmp_path, None, b"author")
    (tmp_path / FILE).unlink()
    await move_to_file(tmp_path, None, b"author")
    assert await FilePositions(tmp_path / FILE).load_all() == {"p": "saved", SAVED_BY: b"author".hex()}
    assert not (tmp_path / COPY_FILE).exists()


@pytest.mark.slow
async def test_a_file_that_the_bridge_has_left_counts_as_outdated(tmp_path):
    """The bridge may return to it, and must then report what it copies again."""
    await FilePositions(tmp_path / FILE).save("p", Progress(Position(1, 3, 30)).to_text())
    settings = BridgeSettings(redis=f"redis://127.0.0.1:{CLOSED}", relays=(f"ws://127.0.0.1:{CLOSED}",), data=tmp_path)

    async def is_marked():
        return Progress.from_text(await FilePositions(tmp_path / FILE).load("p")).is_restored

    async with running(settings, 1):
        await until(is_marked)


@pytest.mark.slow
async def test_bridges_with_one_directory_keep_their_positions_and_status_apart(tmp_path, monkeypatch):
    async def shown(settings):
        return json.loads(await until(lambda: asyncio.to_thread(running_status, settings)))

    monkeypatch.setattr("rmb_peer.bridges.app.STATUS_EVERY_S", 3600)
    async with valkey(tmp_path / "valkey") as (redis, _):
        common = BridgeSettings(relays=(f"ws://127.0.0.1:{CLOSED}",), data=tmp_path / "data")
        first, second = (replace(common, redis=f"{redis.url}?db={database}") for database in (0, 1))
        async with open_positions(first.redis, first.data) as positions:
            await positions.save("p", "of the first")
        async with running(first, 1) as owner:
            await shown(first)
        copy = json.loads((first.data / COPY_FILE).read_bytes())
        assert (copy["values"]["p"], copy["author"]) == ("of the first", owner.author.hex())
        assert not {STATUS, SAVED_BY} & copy["values"].keys()

        async with running(second, 2) as other:
            saved = await shown(second)
            for author, is_used in ((other.author, True), (owner.author, False)):
                present = saved | {"author": author.hex(), "relay": True}

                async def respond(request, present=present):
                    return {"status": json.dumps(present)}

                async with serve_commands(second.data, respond):
                    assert await shown(second) == (present if is_used else saved)
            async with other._with_local_copy(SavedPositions(own="of the second"), second.redis) as positions:
                assert await positions.load("p") is None
        await move_to_file(first.data, None, other.author)
        assert json.loads((first.data / COPY_FILE).read_bytes()) == copy
        assert not (first.data / FILE).exists()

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
from rmb_peer.bridges.state.positions import FILE, SAVED_BY, STATUS, FilePositions, open_positions
from rmb_peer.commands.bridge.status import running_status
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


@pytest.mark.slow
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
            for settings in (plain, idle, other, plain, idle, other, plain, first, second, plain):
                async with running(settings, 2) as bridge:
                    await until(lambda: bridge.twin)
                    if settings.subscribe:
                        await there.say("plant.a")
                        await here.until_stored("PLANT", 1)
                        assert await until(lambda: bridge.status()["subscribed"][0]["counts"].get("stored")) == 1
                await here.connection.api("STREAM.PURGE.PLANT")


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
        copy = await FilePositions(first.data / FILE).load_all()
        assert (copy["p"], copy[SAVED_BY], STATUS in copy) == ("of the first", owner.author.hex(), False)

        async with running(second, 2) as other:
            saved = await shown(second)
            for author, is_used in ((other.author, True), (owner.author, False)):
                present = saved | {"author": author.hex(), "relay": True}

                async def respond(request, present=present):
                    return {"status": json.dumps(present)}

                async with serve_commands(second.data, respond):
                    assert await shown(second) == (present if is_used else saved)
            async with other._with_local_copy(SavedPositions(own="of the second")) as positions:
                assert await positions.load("p") is None
        assert await FilePositions(first.data / FILE).load_all() == copy

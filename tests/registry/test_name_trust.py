"""What other twins can and cannot do to the meaning of a site name at this site."""

import asyncio
import json

import pytest

from rmb_peer.cli import main
from rmb_peer.registry.configured_names import ConfiguredNames
from rmb_peer.registry.errors import TwinChanged, UnknownName
from rmb_peer.registry.known_twins import FILE
from rmb_peer.registry.pin_tables import FilePinTable
from rmb_peer.registry.site_names import RECHECK_S
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.registry.test_site_names import KEY, RELAYS, A, B
from tests.registry.test_site_names import world as world
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def table(world, kind="names"):
    return FilePinTable(world.folder / FILE, kind)


async def pin_as_an_earlier_release(world):
    """Leave only the entries that releases without confirmed pins wrote for the sender `lisbon`."""
    await world.names().resolve("lisbon")
    for field in await table(world).matching("holders:*"):
        await table(world).delete(field)


async def pass_name_on(world):
    await world.registry.put_name(A, "faro")
    await world.registry.put_name(B, "lisbon")
    world.now += RECHECK_S


async def restarted(world):
    names = world.names()
    await names.load()
    return names


async def twin_command(world, capsys, *words):
    assert await asyncio.to_thread(main, ["twin", *words, "--data", str(world.folder), "--json"]) == 0
    return json.loads(capsys.readouterr().out)


async def denied(names):
    """Return the twins that `deny = ["lisbon:*"]` applies to; nothing stands for everybody."""
    configured = ConfiguredNames()
    await configured.refresh(names, ["lisbon"])
    return set(configured.holders.get("lisbon", ()))


async def test_a_sender_is_labelled_but_stores_and_decides_nothing(world):
    names = world.names()
    assert await names.name_of(1) == "lisbon"
    assert (names.peek_id("lisbon"), await table(world).count()) == (None, 0)
    await pass_name_on(world)
    assert (await names.resolve("lisbon"), names.table()) == (2, {2: "lisbon"})


async def test_a_sender_with_a_pinned_name_gets_no_label_and_stores_no_conflict(world):
    await world.names().resolve("lisbon")
    await pass_name_on(world)
    names = await restarted(world)
    assert (await names.name_of(2), await table(world, "names-changed").count()) == (None, 0)
    assert names.holders("lisbon") == {1, 2}


async def test_the_labels_of_senders_are_limited_and_do_not_displace_pinned_ones(world, monkeypatch):
    monkeypatch.setattr("rmb_peer.registry.name_labels.UNPINNED_MAX", 1)
    await world.registry.put(KEY, RELAYS, None)
    await world.registry.put_name(B, "porto")
    await world.registry.put_name(KEY, "faro")
    names = world.names()
    await names.resolve("lisbon")
    assert [await names.name_of(twin) for twin in (2, 3)] == ["porto", "faro"]
    assert names.table() == {1: "lisbon", 3: "faro"}


async def test_senders_cannot_use_up_the_lookups_of_names(world, monkeypatch):
    monkeypatch.setattr("rmb_peer.registry.name_lookups.LOOKUPS_MAX", 1)
    names = world.names()
    assert await asyncio.gather(names.name_of(2), names.resolve("lisbon")) == [None, 1]


async def test_an_earlier_pin_is_confirmed_by_the_registry_or_used_while_that_is_offline(world, capsys):
    await pin_as_an_earlier_release(world)
    names = await restarted(world)
    assert names.peek_id("lisbon") is None
    assert not (await twin_command(world, capsys, "names"))["names"][0]["confirmed"]
    assert await names.resolve("lisbon") == 1
    assert (await twin_command(world, capsys, "names"))["names"][0]["confirmed"]
    await pin_as_an_earlier_release(world)
    await world.host.aclose()
    assert (await world.names().resolve("lisbon"), await world.names().name_of(1)) == (1, "lisbon")


async def test_an_earlier_pin_whose_twin_gave_up_the_name_needs_the_operator(world, capsys):
    await pin_as_an_earlier_release(world)
    await world.registry.put_name(A, "faro")
    names = await restarted(world)
    assert names.table() == {}
    with pytest.raises(TwinChanged, match="the registry lists no such site"):
        await names.resolve("lisbon")
    assert await denied(names) == {1}
    await twin_command(world, capsys, "accept", "lisbon")
    assert await world.names().resolve("lisbon") == 1


async def test_a_recorded_conflict_outlasts_a_restart_without_the_registry(world, capsys):
    await world.names().resolve("lisbon")
    await pass_name_on(world)
    with pytest.raises(TwinChanged):
        await world.names().resolve("lisbon")
    await world.host.aclose()
    names = await restarted(world)
    assert names.peek_id("lisbon") is None
    with pytest.raises(TwinChanged, match="now says twin 2"):
        await names.resolve("lisbon")
    (listed,) = (await twin_command(world, capsys, "names"))["names"]
    assert (listed["pin"]["id"], listed["conflict"]["id"], listed["holders"]) == (1, 2, [1, 2])


async def test_a_denied_name_applies_to_its_holders_whatever_they_do(world, capsys):
    running = world.names()
    assert await denied(running) == {1}
    await world.registry.put_name(A, "faro")
    assert await denied(await restarted(world)) == {1}
    await pass_name_on(world)
    await until(lambda: running.peek_id("lisbon") is None)
    assert await denied(running) == await denied(await restarted(world)) == {1, 2}
    await twin_command(world, capsys, "accept", "lisbon")
    world.now += RECHECK_S
    assert await denied(running) == await denied(await restarted(world)) == {1, 2}
    for twin in (1, 2):
        await world.store.delete(twin)
    assert await denied(await restarted(world)) == {1, 2}
    await world.host.aclose()
    assert await denied(await restarted(world)) == {1, 2}


async def test_a_sender_that_gives_up_its_name_just_before_it_is_denied_is_the_only_one_denied(world):
    names = world.names()
    await names.name_of(1)
    await world.registry.put_name(A, "faro")
    assert await denied(names) == await denied(await restarted(world)) == {1}
    with pytest.raises(UnknownName):
        await names.resolve("lisbon")
    await world.registry.put_name(B, "lisbon")
    assert await world.names().resolve("lisbon") == 2


async def test_a_name_in_the_settings_keeps_its_twin_while_the_pins_cannot_be_read(world):
    configured = ConfiguredNames()
    await configured.refresh(world.names(), ["lisbon"])
    (world.folder / FILE).write_bytes(b"not a database" * 100)
    assert not await configured.refresh(world.names(), ["lisbon"])
    assert (configured.ids, configured.holders) == ({"lisbon": 1}, {"lisbon": {1}})


async def test_the_reason_for_a_conflict_has_no_wire_prefix(world):
    await world.names().resolve("lisbon")
    await pass_name_on(world)
    await (configured := ConfiguredNames()).refresh(await restarted(world), ["lisbon"])
    assert "other:" not in configured.failures["lisbon"]

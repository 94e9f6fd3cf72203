"""A withdrawal that is repeated after a restore holds with a slow clock, and across another restore."""

import pytest

from relay.commands.restored_invitations import settle_invitations
from relay.directory.alarm import note_loss, read_alarm
from relay.store import keys
from rmb_peer.protocol.directory.facts import (
    Membership,
    Suspension,
    sign_fact,
)
from rmb_peer.protocol.directory.partner_facts import Share
from tests.relay.commands.test_network_restore import NETWORK, relay_on, valkey
from tests.relay.network.test_returned_entries import GLOBEX, export, exported, give_back, lost, run, site
from tests.support.directory import key_of
from tests.support.named_network import named_relay
from tests.support.partners import partner_networks, state_with

pytestmark = pytest.mark.slow


@pytest.fixture
async def acme(tmp_path):
    async with named_relay(tmp_path) as relay:
        await relay.live.writer.add(GLOBEX, Share(GLOBEX.key, "shops"), site(1), site(2), Membership(2, "shops"))
        await mark_restored(relay)
        yield relay


async def mark_restored(relay):
    await note_loss(relay.redis)
    await settle_invitations(relay.redis, relay.live.network, None)


async def return_from_ahead(relay, *facts):
    """Return entries one by one, each signed an hour after all that the relay has."""
    for fact in facts:
        latest = (await relay.live.store.position()).latest
        version = latest.next(latest.sequence / 1000 + 3600)
        await give_back(relay, [sign_fact(relay.live.network.signer(), fact, version)])


@pytest.mark.release
async def test_a_slow_clock_brings_no_right_back(acme):
    await run(acme, "group remove shops site-1")
    await run(acme, "twins suspend site-2")
    await run(acme, "group remove shops site-3", 1)
    await run(acme, "remove site-4", 1)
    await return_from_ahead(acme, Membership(1, "shops"))
    assert (await read_alarm(acme.redis)).raised_ms  # it could be a thief's entry, too
    await return_from_ahead(acme, export(1), Suspension(2, False), Membership(3, "shops"), site(3), site(4))
    part = await acme.live.store.about_site(1, 2, 3, 4)
    assert not {1, 3} & set(part.members("shops"))
    assert part.suspended == {2, 4}
    assert not await exported(acme)


@pytest.mark.release
async def test_a_withdrawal_in_the_backup_yields_to_a_later_grant(acme):
    await run(acme, "group remove shops site-1")
    await run(acme, "remove site-4", 1)
    await mark_restored(acme)
    await return_from_ahead(
        acme, Membership(1, "shops"), site(4), Membership(4, "shops", False), Membership(4, "shops")
    )
    assert await exported(acme) == {1, 2, 4}


@pytest.mark.release
async def test_a_mistyped_id_is_listed_until_it_is_resumed(acme):
    entries = await lost(acme, site(7))
    await run(acme, "remove 7", 1)
    assert "rmb-relay remove 7" in await run(acme, "sites --removed")
    await run(acme, "twins resume 7")
    assert "remove 7" not in await run(acme, "sites --removed")
    await give_back(acme, entries)
    assert not acme.live.directory.is_excluded(7)


@pytest.mark.release
async def test_recorded_commands_apply_to_a_later_backup_and_after_it(tmp_path):
    async with valkey(tmp_path / "data") as (server, redis):
        async with relay_on(redis, server.url, tmp_path, *NETWORK) as relay:
            await run(relay, f"backup {tmp_path}/early")
            await relay.live.writer.add(site(1), site(2))
            await run(relay, f"backup {tmp_path}/late")
            entries = await lost(relay, site(3))
        await redis.flushall()
        await run(relay, f"restore {tmp_path}/early")
        await run(relay, "remove 1 3", 1)
        await redis.delete(keys.PROCESSES)
        await run(relay, f"restore {tmp_path}/late --replace")
        async with relay_on(redis, server.url, tmp_path, *NETWORK) as relay:
            assert set(relay.live.directory.removed) == {1}
            await give_back(relay, entries)
            assert set(relay.live.directory.removed) == {1, 3}


async def active_partners(relay):
    await relay.live.sync()
    return [one for one in relay.live.directory.partners.known.values() if one.is_active]


@pytest.mark.ci_rows("another network")
@pytest.mark.parametrize("key", [GLOBEX.key, key_of(101)], ids=["same network", "another network"])
async def test_a_partnership_that_has_replaced_the_backups_ends_only_by_its_key(acme, key):
    later = GLOBEX._replace(key=key, invitation="1" * 64)
    await return_from_ahead(acme, GLOBEX._replace(is_active=False), later)
    assert key.hex() in await run(acme, "partner end globex", 1)
    if key != GLOBEX.key:
        await run(acme, f"partner end {GLOBEX.key.hex()}")
    assert await active_partners(acme) == [later]
    await run(acme, f"partner end {key.hex()}")
    assert not await active_partners(acme)


@pytest.mark.ci_rows("ended too")
@pytest.mark.parametrize("case", ["lost", "no restore", "confirmed since", "ended too"])
async def test_a_lost_partnership_that_only_the_partner_knows_ends_only_by_its_key(tmp_path, case):
    async with partner_networks(tmp_path) as (acme, globex):
        key = globex.live.network.key
        await state_with(acme, key, lambda state: state.contact_s)
        if case == "ended too":
            [theirs] = await active_partners(globex)
            await globex.live.writer.add(theirs._replace(is_active=False, invitation="2" * 64))
        changed = globex if case == "confirmed since" else acme
        [present] = await active_partners(changed)
        await changed.live.writer.add(present._replace(invitation="1" * 64))
        if case != "no restore":
            await mark_restored(acme)
        await state_with(
            acme, key, lambda one: "partnership" in one.error and bool(one.contact_s) == (changed is globex)
        )
        if case == "lost":
            assert key.hex() in await run(acme, "partner end globex", 1)
            assert await active_partners(acme)
        await run(acme, f"partner end {key.hex() if case == 'lost' else 'globex'}")
        assert not await active_partners(acme)


@pytest.mark.release
async def test_a_name_that_had_no_partner_in_the_backup_needs_no_key(acme):
    await run(acme, "partner end globex")
    await mark_restored(acme)
    await return_from_ahead(acme, GLOBEX._replace(key=key_of(101), invitation="1" * 64))
    await run(acme, "partner end globex")
    assert not await active_partners(acme)


@pytest.mark.ci_rows("1")
@pytest.mark.parametrize("repeats", [1, 2])
async def test_each_repeated_end_applies_to_one_network_with_the_name(acme, repeats):
    entries = await lost(acme, later := GLOBEX._replace(key=key_of(101), invitation="1" * 64))
    for _ in range(repeats):
        await run(acme, "partner end globex")
    await give_back(acme, entries)
    assert await active_partners(acme) == [later] * (2 - repeats)

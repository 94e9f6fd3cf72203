"""A network follows a partner that replaces its signing key."""

from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime
from functools import partial

import pytest

from relay.directory.identity import NetworkIdentity
from relay.network.partners import importer, imports
from relay.network.partners.extract import read_extract
from relay.network.partners.handshake import beginning, ending, propose, read_proposal, resumption
from relay.network.partners.new_keys import key_change, unconfirmed
from relay.network.partners.returned import present_keys
from relay.network.partners.status import read_partners
from relay.store import keys
from rmb_peer.protocol.directory.entry import Version
from rmb_peer.protocol.directory.facts import Relay, Retirement, Site, sign_fact
from rmb_peer.protocol.directory.keys import OtherRecoveryKey
from rmb_peer.protocol.directory.keys_fact import Keys
from rmb_peer.protocol.directory.partner_facts import Export, Guest, Partner, PartnerKeys, PartnerRelay, Share
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import InvalidSignature
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.registry.errors import RegistryRefused
from rmb_peer.runtime.token_bucket import Rate
from tests.support.directory import NETWORK, entry, key_of
from tests.support.named_network import Member, named_relay, relay_on
from tests.support.partners import make_partners, partner_command, partner_networks, share, state_with
from tests.support.ports import server_port
from tests.support.relay import request
from tests.support.scripted_partner import session
from tests.support.services import valkey
from tests.support.waiting import until

OLD, NEW, RECOVERY, RIVAL = (Ed25519Signer(key_of(number)) for number in range(1, 5))
KEY, OWN, HIGH = OLD.account, NetworkIdentity("globex", NETWORK.account), (2**32 - 1, 1)
FIRST = Keys.first(OLD, RECOVERY)
SECOND = FIRST.replaced(KEY, RECOVERY, NEW.account, 0)
PARTNER, RELAY = Partner(KEY, "acme", "ab" * 32), Relay(key_of(5), "wss://relay.example.org")
ABOUT_US = PARTNER._replace(key=OWN.key)


def write(directory, *facts):
    for fact in facts:
        directory.merge(entry(fact, directory.latest.sequence + 1))
    return directory


def pinned(*facts):
    return write(Directory(), PARTNER, PartnerKeys(KEY, RECOVERY.account, 0, None), *facts)


def signed(signer, *facts):
    return [sign_fact(signer, fact, Version(1, at)) for at, fact in enumerate(facts, 1)]


def read(directory, signer, *facts):
    body = {"entries": [one.to_json() for one in signed(signer, *facts)]}
    return read_extract(body, directory.partners.keys_of(KEY), OWN.key)


def follow(directory, *facts):
    change = key_change(directory, PARTNER, extract := read(directory, NEW, SECOND, ABOUT_US, *facts))
    result = imports.import_page(write(directory, *change.voided, *change.switch), PARTNER, extract, (), {})
    write(directory, *result.withdrawals, *result.additions)


def test_forged_versions_accounts_and_retirements_end_and_use_up_no_places(monkeypatch):
    monkeypatch.setattr(imports, "SHARED_MAX", 3)
    monkeypatch.setattr(imports, "PARTNER_RELAYS_KEPT_MAX", 2)
    here = pinned(
        *(Guest(KEY, one, key_of(66), "forged", HIGH, 99, is_shared=one < 3) for one in (1, 2, 3)),
        PartnerRelay(KEY, RELAY.key, RELAY.url, None, HIGH, is_retired=True),
        PartnerRelay(KEY, key_of(66), "wss://thief.example.org", None, HIGH),
    )
    follow(here, RELAY, RELAY._replace(key=key_of(6)), *(Export(OWN.key, one, key_of(one), None) for one in (1, 4)))
    partners = here.partners
    assert {one.key for one in partners.relays[KEY].values() if not one.is_retired} == {RELAY.key, key_of(6)}
    assert partners.guests[1] == Guest(KEY, 1, key_of(1), None, (1, 5))
    for is_delayed in (True, False):
        write(here, *unconfirmed(partners, KEY, is_delayed=is_delayed))
        assert (partners.shared_by(KEY), partners.guests[2].is_suspended) == ({1, 4}, is_delayed)


@pytest.mark.parametrize("facts", [[RELAY], [FIRST, RELAY]], ids=["without keys", "with old keys"])
def test_a_replaced_key_can_neither_state_nor_propose(facts):
    follow(here := pinned(), RELAY)
    with pytest.raises(InvalidSignature):
        read(here, OLD, *facts)
    with pytest.raises(InvalidSignature):
        read_proposal(propose(OLD, Directory(signed(OLD, *facts)), OWN.key, "ticket", KEY), here, OWN.key)


def test_only_the_operators_ending_gives_up_the_pin():
    here, rival = pinned(), Keys.first(OLD, RIVAL).replaced(KEY, RIVAL, NEW.account, 0)
    with pytest.raises(OtherRecoveryKey, match="partner end"):
        read(here, NEW, RELAY, rival)
    body = propose(NEW, Directory(signed(NEW, rival, RELAY)), OWN.key, "ticket", KEY)
    with pytest.raises(InvalidSignature):
        read_proposal(body, write(here, *ending(here, PARTNER, resume_until_s=100)), OWN.key)
    offered = read_proposal(body, write(here, *ending(here, PARTNER)), OWN.key).keys
    write(here, *beginning(here, OWN, PARTNER._replace(invitation="cd" * 32), read_extract(body, offered, OWN.key)))
    assert here.partners.keys_of(KEY).recovery == RIVAL.account


def test_only_a_later_key_undoes_an_ending_and_only_that_of_the_partner():
    here = pinned(Share(KEY, 7))
    write(here, *ending(here, PARTNER, resume_until_s=100))

    def resumed(*page, now_s=99):
        return resumption(here, OWN, here.partners.known[KEY], read(here, *page), now_s)

    assert resumed(NEW, SECOND, ABOUT_US) == [PARTNER] and here.partners.shares[KEY][7].is_shared
    assert not resumed(NEW, SECOND, ABOUT_US, now_s=100) and not ending(here, PARTNER, resume_until_s=200)
    namesake = beginning(here, OWN, PARTNER._replace(key=key_of(9)), read(here, OLD, RELAY))
    assert PARTNER._replace(is_active=False, may_resume=True) in namesake
    assert not resumed(OLD, FIRST, ABOUT_US) and not resumed(NEW, SECOND)
    assert not resumed(NEW, SECOND, ABOUT_US._replace(is_active=False))
    assert not resumed(NEW, SECOND, ABOUT_US._replace(invitation="cd" * 32))
    write(here, PARTNER._replace(key=key_of(9)))
    with pytest.raises(RegistryRefused, match="partner already"):
        resumed(NEW, SECOND, ABOUT_US)
    write(here, *ending(here, PARTNER))
    assert ending(here, PARTNER, resume_until_s=100) == []
    assert not resumed(NEW, SECOND, ABOUT_US) and not here.partners.shares[KEY][7].is_shared


@asynccontextmanager
async def restartable(folder, *flags):
    """A function that starts the same relay, at the same address."""
    folder.mkdir()
    async with valkey(folder) as (server, redis):
        yield partial(relay_on, redis, server.url, folder, *flags, port=server_port())


async def run(relay, *words):
    code, _, errors = await relay.command(*map(str, words))
    assert code == 0, errors


async def replace_key(stopped, file):
    await stopped.redis.delete(keys.PROCESSES)
    choices = ["--since", datetime.now(UTC).isoformat(), "--keep", "earlier,relays"]
    await run(stopped, "replace-key", "--recovery-key", file, *choices, "--yes")


def relays_of(partner, at):
    return {key for key, one in at.live.directory.partners.relays[partner].items() if not one.is_retired}


@pytest.mark.release
@pytest.mark.parametrize("ends", [False, True], ids=["redirects", "ends"])
async def test_a_replacement_undoes_what_a_stolen_relay_has_told_the_partner(tmp_path, monkeypatch, ends):
    monkeypatch.setattr(importer, "WRITES", Rate(0.001, 20))
    async with (
        restartable(tmp_path / "acme", "--network", "acme", "--tls", "off") as start,
        named_relay(tmp_path / "globex", network="globex") as globex,
        AsyncExitStack() as stolen,
    ):
        partners = globex.live.directory.partners
        async with start() as acme:
            key = acme.live.network.key
            await make_partners(acme, globex)
            await run(acme, "recovery-key", file := tmp_path / "recovery.key")
            thief = await stolen.enter_async_context(named_relay(tmp_path / "thief", join=await acme.invite("--relay")))
            await share(acme, globex, warehouse := await acme.join("warehouse"))
            await share(globex, thief, purchasing := await globex.join("purchasing"))
        await run(thief, "promote", "--force")
        await thief.live.writer.add(Site(66, key_of(66)), *[Retirement(acme.live.relay_key)] * (not ends))
        await share(thief, globex, Member(66, None))
        await share(thief, globex, warehouse, is_shared=False)
        assert (acme.live.relay_key in relays_of(key, globex)) == ends
        if ends:
            await partner_command(thief, "end", "globex")
            await until(lambda: partners.known[key].may_resume)
        await stolen.aclose()
        if ends:
            async with start() as acme:
                await state_with(acme, globex.live.network.key, lambda state: "replace-key" in state.error)

        await replace_key(acme, file)
        monkeypatch.setattr(importer, "PAGE", 5)
        globex.app.network.links._importer._budgets[key].tokens = 0
        async with start() as acme:
            await until(lambda: partners.shared_by(key) == {warehouse.id})
            assert acme.live.relay_key in relays_of(key, globex)
            assert partners.keys_of(key) == acme.live.network.keys
            await state_with(acme, globex.live.network.key, lambda state: state.contact_s and not state.error)
            both = (partners, purchasing, warehouse), (acme.live.directory.partners, warehouse, purchasing)
            await until(lambda: all(side.may_cross(own.id, guest.id) for side, own, guest in both))


@pytest.mark.release
async def test_both_replace_their_keys_and_certificates_while_the_other_is_offline(tmp_path):
    async with (
        restartable(tmp_path / "acme", "--network", "acme", "--tls", "own") as start_acme,
        restartable(tmp_path / "globex", "--network", "globex", "--tls", "own") as start_globex,
    ):
        async with start_acme() as acme, start_globex() as globex:
            for one in (acme, globex):
                await run(one, "recovery-key", tmp_path / f"{one.live.network.name}.key")
            await make_partners(acme, globex)
        for one in (acme, acme, globex):
            await replace_key(one, tmp_path / f"{one.live.network.name}.key")
        async with start_acme() as acme, start_globex() as globex:
            for twin, one, other in ((7, acme, globex), (8, globex, acme)):
                await one.live.writer.add(Site(twin, key_of(twin)))
                await share(one, other, Member(twin, None))
                assert relays_of(one.live.network.key, other) == {one.live.relay_key}
                assert (await partner_command(other, "list"))[0]["generation"] == one.live.network.keys.generation > 0
            await partner_command(acme, "end", "globex")
            await make_partners(acme, globex)
            await share(acme, globex, Member(7, None))


@pytest.mark.release
async def test_a_message_at_the_partners_second_relay_waits_and_an_old_backup_is_told(tmp_path):
    flags, file, backup = ("--network", "acme", "--tls", "off"), tmp_path / "recovery.key", tmp_path / "backup"
    async with (
        restartable(tmp_path / "acme", *flags) as start,
        named_relay(tmp_path / "globex", network="globex") as globex,
        named_relay(tmp_path / "second", join=await globex.invite("--relay")) as second,
    ):
        async with start() as acme:
            await make_partners(acme, globex)
            await share(globex, acme, purchasing := await globex.join("purchasing"))
            await share(acme, second, warehouse := await acme.join("warehouse"))
            await run(acme, "recovery-key", file)
            await run(acme, "backup", backup)
        assert (await second.publish(purchasing, version=2))[0] == 200
        async with session(second, purchasing) as calling:
            await calling.send(request(purchasing.id, warehouse.id, "waiting"))
            await calling.outcome("waiting")
        await replace_key(acme, file)
        async with start() as acme, session(acme, warehouse) as serving:
            assert await serving.receive_uids(1) == ["waiting"]
            # The partner can return only an entry that a request has brought.
            await until(lambda: present_keys(globex.redis, acme.live.network.keys))
        await acme.redis.flushall()
        await run(acme, "restore", backup)
        async with start() as restored:
            await until(lambda: restored.live.later)


@pytest.mark.slow
async def test_dormant_shares_are_shown_and_can_only_be_reduced(tmp_path):
    async with partner_networks(tmp_path) as (acme, globex):
        partners, key = globex.live.directory.partners, acme.live.network.key
        await run(acme, "recovery-key", tmp_path / "recovery.key")
        await until(lambda: partners.keys_of(key).recovery)
        await globex.join("buy")
        await globex.join("shop", "shops")
        await partner_command(globex, "share", "acme", "buy", "@shops")
        await partner_command(acme, "end", "globex")
        await until(lambda: partners.known[key].may_resume)
        shown = (await globex.command("partner", "list"))[1]
        assert "dormant: @shops, buy" in shown and "rmb-relay partner end acme" in shown
        (status,) = await read_partners(globex.redis, partners, end_s := partners.known[key].resume_until_s)
        assert status.cells(end_s)[1:4] == ("ended", "-", "nothing") and not status.problems(end_s)
        code, _, errors = await globex.command("partner", "share", "acme", "shop")
        assert code and "partner end acme" in errors
        for word, left in (("buy", ["@shops"]), ("@shops", [])):
            assert (await partner_command(globex, "unshare", "acme", word))["sites"] == 0
            assert not any(one.is_shared for one in partners.exports[key].values())
            (listed,) = await partner_command(globex, "list")
            assert (listed["dormant"], len(listed["problems"])) == (left, len(left))

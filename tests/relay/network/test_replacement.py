"""A relay is replaced while a site, a partner or another relay is offline."""

import json
import time

import aiohttp
import pytest

from relay.directory.store import DirectoryStore
from relay.federation.identity import RelayIdentity
from relay.federation.outbound import mailbox_migration
from relay.mailboxes.base import START
from relay.network.peers.client import RelaySigner
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.directory.facts import Relay, Retirement, sign_fact
from rmb_peer.protocol.envelope import parse_envelope
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.network.registry import NetworkRegistry
from tests.relay.network import test_relays
from tests.relay.network.test_relays import request, settle, signed_in
from tests.support.directory import entry
from tests.support.partners import make_partners, partner_command, state_with
from tests.support.waiting import until

pytestmark = pytest.mark.slow
host = test_relays.host


async def replace_primary(old, new, *flags):
    """Follow the manual's steps, and return the output of `relays remove`."""
    await new.join(old.relay)
    assert (await new.relay.command("promote", "--force"))[0] == 0
    code, out, errors = await new.relay.command("relays", "remove", old.relay.name, "--json", *flags)
    assert code == 0, errors
    await until(old.relay.live.is_retired)
    return json.loads(out)


async def relays_found(relay, member, file):
    """Return the relays that a site without stored data finds, whose settings name only `relay`."""
    registry = NetworkRegistry(relay.live.network.key, [relay.url], credentials=Credentials(member.signer, [relay.url]))
    view = registry.network()
    view.relay_file, view.writes_relay_file = file, True
    try:
        await registry.excluded()
    finally:
        await registry.close()
    return [one.name for one in view.directory.relays.values()]


@pytest.mark.release
async def test_an_offline_site_is_named_is_referred_and_gets_its_messages(host, tmp_path, monkeypatch):
    monkeypatch.setattr(mailbox_migration, "SPREAD_S", 0)
    old, new = await host("old"), await host("new")
    await old.found()
    porto, faro = await settle([old.relay], "porto", 1), await settle([old.relay], "faro", 2)
    sent = [request(porto, faro) for _ in range(4)]
    async with signed_in(old.relay, porto) as session:
        for envelope in (*sent[:3], request(porto, porto)):
            await session.send(envelope.SerializeToString())
        await session.recv()
    assert (await replace_primary(old, new))["at_risk"] == {"sites": ["faro", "porto"], "partners": []}
    await until(lambda: waiting_for(new.relay, faro), equals=3)

    await old.stop()
    await old.start()
    assert await relays_found(old.relay, faro, file := tmp_path / "relays.json") == [new.relay.name]
    await old.stop()
    assert await relays_found(old.relay, faro, file) == [new.relay.name]

    async with signed_in(new.relay, porto) as session:
        await session.send(sent[3].SerializeToString())
        await until(lambda: waiting_for(new.relay, faro), equals=4)
    async with signed_in(new.relay, faro) as session:
        assert [parse_envelope(await session.recv()).uid for _ in sent] == [one.uid for one in sent]


async def waiting_for(relay, member):
    return len((await relay.app.mailboxes.read(Address(member.id, None), START)).entries)


@pytest.mark.release
@pytest.mark.parametrize("remains", ["old", "new"])
async def test_a_partner_and_a_relay_that_were_offline_learn_from_either_relay(host, remains):
    old, new, third, partner = [await host(name) for name in ("old", "new", "third", "partner")]
    await make_partners(await old.found(), await partner.start("--network", "globex", "--tls", "off"))
    await third.join(old.relay)
    for one in (partner, third):
        await one.stop()
    assert (await replace_primary(old, new))["at_risk"]["partners"] == ["globex"]
    await (new if remains == "old" else old).stop()
    known = (await partner.start()).live.directory.partners.relays[old.relay.live.network.key]
    await until(lambda: new.relay.live.relay_key in known and known[old.relay.live.relay_key].is_retired)
    directory = (await third.start()).live.directory
    await until(lambda: directory.is_primary(new.relay.live.relay_key) and directory.retired)


async def test_a_terminal_is_asked_and_a_removed_relay_can_be_cut_off(host, monkeypatch):
    first, second = await host("a"), await host("b")
    b = await second.join(a := await first.found())
    await settle([a], "porto", 1)
    await settle([a, b], "faro", 2)
    monkeypatch.setattr("relay.commands.relays.is_terminal", lambda: True)
    monkeypatch.setattr("builtins.input", lambda: "")
    code, _, errors = await a.command("relays", "remove", b.name)
    assert (code, "faro" in errors, "porto" in errors) == (1, True, False)
    await a.live.sync()
    assert not a.live.directory.retired

    relays = a.app.network.peers.relays
    for flags, may_send in ((["--yes"], True), (["--no-hand-on"], False)):
        assert (await a.command("relays", "remove", b.name, *flags))[0] == 0
        await a.live.sync()
        assert (relays.named(b.name), relays.sender(b.name) is not None) == (None, may_send)


@pytest.mark.ci_rows("flags1")
@pytest.mark.parametrize("flags", [[], ["--hand-on"]])
async def test_a_relay_without_the_key_hands_on_only_on_request(host, flags):
    b = await (await host("b")).join(a := await (await host("a")).found(), "--without-key")
    assert (await a.command("relays", "remove", b.name, *flags))[0] == 0
    await a.live.sync()
    assert (a.app.network.peers.relays.sender(b.name) is not None) == bool(flags)


@pytest.mark.release
async def test_a_removed_relay_sends_nothing_even_with_the_network_key(host):
    old, new = await host("old"), await host("new")
    await old.found()
    await replace_primary(old, new, "--no-hand-on")
    live, relays = new.relay.live, new.relay.app.network.peers.relays
    await live.sync()
    assert relays.sender(old.relay.name) is None
    later = live.directory.latest._replace(sequence=live.directory.latest.sequence + 1)
    reopened = sign_fact(live.network.signer(), Retirement(old.relay.live.relay_key, 2**40), later)
    assert (await live.store.merge([reopened]), live.directory.merge(reopened)) == ([], False)


async def test_a_rejected_relay_finds_its_retirement_at_once(host):
    """It would ask again only after 30 s, and serve its sites until then."""
    relay, gone = await (await host("a")).found(), bytes(32)
    retirement = sign_fact(relay.live.network.signer(), Retirement(gone), relay.live.directory.latest)
    await DirectoryStore(relay.redis).merge([retirement])  # as a command does, unnoticed by the relay
    async with aiohttp.request("GET", f"http://{relay.name}/registry/v1/network/relays/{gone.hex()}") as response:
        assert retirement.to_json() in (await response.json())["entries"]


@pytest.mark.release
async def test_a_removed_relay_refers_to_relays_that_came_later(host, monkeypatch):
    monkeypatch.setattr("relay.network.peers.follower.CHECK_S", 0.5)
    old, new, newest = await host("old"), await host("new"), await host("newest")
    faro = await settle([await old.found()], "faro", 2)
    await replace_primary(old, new)
    await replace_primary(new, newest)
    await until(lambda: list(old.relay.live.directory.relays), equals=[newest.relay.live.relay_key])
    await new.stop()
    assert await relays_found(old.relay, faro, None) == [newest.relay.name]


@pytest.mark.release
async def test_partners_that_have_both_moved_begin_again_and_accept_only_current_signed_relays(host):
    first, second = await host("a"), await host("b")
    await make_partners(await first.found(), await second.start("--network", "globex", "--tls", "off"))
    await second.stop()
    acme, globex = await first.move(), await second.move()
    await partner_command(acme, "end", "globex")
    await partner_command(globex, "end", "acme")
    gone, unlisted = RelaySigner(RelayIdentity(b"g" * 32)), RelaySigner(RelayIdentity(b"u" * 32))
    await acme.live.writer.add(listed := Relay(gone.account, "ws://127.0.0.1:1"), Retirement(gone.account))
    begun_s, key = time.time(), acme.live.network.key
    await make_partners(acme, globex)
    await state_with(globex, key, lambda state: state.contact_s > begun_s)

    genuine, forged = acme.live.directory.get(listed.place), entry(listed._replace(key=unlisted.account))
    for caller, sent, status in ((gone, genuine, 401), (unlisted, genuine, 401), (unlisted, forged, 403)):
        body = {"cursor": "", "wait": 0, "not_imported": [], "entries": [sent.to_json()]}
        reply = await globex.request("POST", f"/network/partners/{key.hex()}/extract", key=caller, body=body)
        assert reply[0] == status

"""A copy of a relay's data is started while the original runs, or while it is offline."""

import pytest

from relay.app import RelayApp
from relay.network import monitor
from relay.network.partners import returned, routes
from relay.network.partners.returned import take_returned
from relay.network.peers import own_entry, rivals
from relay.settings.flags import parse_arguments
from relay.start_failed import StartFailed
from relay.store import keys
from rmb_peer.protocol.directory.facts import Relay
from rmb_peer.protocol.errors import InvalidSignature
from tests.relay.network.test_relays import host as host
from tests.relay.network.test_relays import listing
from tests.support.directory import entry
from tests.support.named_network import relay_on
from tests.support.partners import make_partners
from tests.support.services import put_back, snapshot
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    for module, name in ((own_entry, "LOOK_S"), (own_entry, "GONE_S"), (monitor, "GAUGES_S"), (rivals, "LIFE_S")):
        monkeypatch.setattr(module, name, 0.1)


async def copy_of(original, spare):
    await put_back(
        spare.redis, {key: one for key, one in (await snapshot(original.redis)).items() if b"lease" not in key}
    )
    spare.flags = original.flags
    return spare


def app_on(machine, *flags):
    place = ["--listen", f"127.0.0.1:{machine.port}", "--redis", machine.url, "--data", str(machine.folder)]
    return RelayApp(parse_arguments([*place, "--drain-s", "0", *flags], raises=True))


async def readiness_becomes(app, status):
    async def present():
        return (await app.readiness.ask())[0]

    await until(present, equals=status)


async def with_witness(host, role):
    """Return a relay's host, another relay, and a function for the name under which that one knows the first."""
    original, other = await host("original"), await host("other")
    if role == "second":
        await original.join(await other.found())
    elif role == "primary":
        await other.join(await original.found())
    else:
        await make_partners(await original.found(), await other.start("--network", "globex", "--tls", "off"))
    live, known = original.relay.live, other.relay.live.directory
    return original, other.relay, lambda: known.partners.relays.get(live.network.key, known.relays)[live.relay_key].name


@pytest.mark.release
async def test_a_copy_does_not_start_beside_the_original(host):
    original = await host("original")
    relay = await original.found(tls="own")
    copy = await copy_of(original, await host("copy"))
    assert await copy.redis.zscore(keys.PROCESSES, relay.app.process)
    for flags in (["--domain", f"127.0.0.1:{copy.port}"], ["--domain", relay.name], []):
        with pytest.raises(StartFailed, match=f"copy of the relay that is running at {relay.name}.*restore --check"):
            async with app_on(copy, *flags):
                pass


@pytest.mark.ci_rows("slow")
@pytest.mark.parametrize("change", ["slow", "new TLS key"])
async def test_an_original_that_is_hard_to_ask_is_not_taken_for_gone(host, monkeypatch, change):
    original = await host("original")
    await original.found(tls="own")
    copy = await copy_of(original, await host("copy"))
    if change == "slow":
        monkeypatch.setattr(rivals, "ASK_S_MAX", 1e-6)
    else:
        before = original.relay.app.tls_pin
        await original.stop()
        await original.redis.delete(keys.TLS_KEY)
        original.folder /= "new"
        assert (await original.start()).app.tls_pin != before
    with pytest.raises(StartFailed, match="copy of the relay that is running"):
        await copy.start()


@pytest.mark.release
async def test_a_process_on_the_same_redis_is_no_copy(host, monkeypatch):
    monkeypatch.setattr(rivals, "LIFE_S", 60)
    monkeypatch.setattr(own_entry, "GONE_S", 60)
    machine = await host("a")
    old = await machine.found()
    async with relay_on(machine.redis, machine.url, machine.folder) as new:
        await old.app.network.peers._own.update()
        assert old.live.directory.relays[old.live.relay_key].name == new.name
        assert not old.app.network.peers._own.is_displaced


@pytest.mark.release
@pytest.mark.parametrize("role", ["primary", "second", "partner"])
async def test_an_original_that_was_offline_takes_its_entry_back(host, role):
    original, _, known_as = await with_witness(host, role)
    await original.stop()
    copy = await copy_of(original, await host("copy"))
    await until(known_as, equals=(await copy.start()).name)
    await readiness_becomes((await original.start()).app, 503)
    await original.stop()
    relay = await original.start()  # its own data now lists the copy
    await readiness_becomes(relay.app, 503)
    assert f"has started at {copy.relay.name}" in (await listing(relay))["problem"]
    assert known_as() == copy.relay.name
    await copy.stop()
    await until(known_as, equals=relay.name)
    await readiness_becomes(relay.app, 200)


@pytest.mark.release
@pytest.mark.parametrize("role", ["primary", "partner"])
async def test_a_backup_from_before_a_move_does_not_keep_the_entry(host, role):
    original, _, known_as = await with_witness(host, role)
    copy = await copy_of(original, await host("copy"))
    await until(known_as, equals=(relay := await original.move()).name)
    if role == "primary":
        with pytest.raises(StartFailed, match=f"running at {relay.name}"):
            await copy.start()
    else:
        await readiness_becomes((await copy.start()).app, 503)
    await until(known_as, equals=relay.name)


@pytest.mark.release
async def test_a_copy_notices_that_its_address_leads_to_the_original(host, monkeypatch):
    monkeypatch.setattr(own_entry, "OWN_ADDRESS_S", 0)
    original = await host("original")
    await original.found()
    await original.stop()
    async with app_on(await copy_of(original, await host("copy"))) as copy:
        relay = await original.start()
        await readiness_becomes(copy, 503)
        await readiness_becomes(relay.app, 200)


async def back_after_a_forgotten_copy(host):
    """The partner has followed a copy, and has then lost the copy's entry, as in a restore."""
    original, partner, known_as = await with_witness(host, "partner")
    await original.stop()
    copy = await copy_of(original, await host("copy"))
    await until(known_as, equals=(await copy.start()).name)
    await copy.stop()
    await partner.redis.delete(keys.PARTNER_RELAY_ENTRIES)
    return await original.start(), partner, known_as


@pytest.mark.release
async def test_a_partner_that_has_lost_the_entry_of_a_copy_returns_to_the_original(host):
    relay, _, known_as = await back_after_a_forgotten_copy(host)
    await until(known_as, equals=relay.name)


async def test_a_partner_cannot_make_a_relay_sign_without_end(host):
    live = (await (await host("a")).found()).live
    renewal = returned.EntryRenewal(live)
    versions = []
    for page in ({}, {"is_behind": True}, {"is_behind": True}):
        await renewal.take(page)
        versions += [held.version for held in await live.store.get([Relay(live.relay_key, "").place])]
    assert versions[0] < versions[1] == versions[2]


@pytest.mark.release
async def test_a_partner_that_returns_nothing_follows_a_forced_promotion(host, monkeypatch):
    monkeypatch.setattr(routes, "is_behind", lambda *_: False)
    relay, partner, known_as = await back_after_a_forgotten_copy(host)
    with pytest.raises(InvalidSignature):
        await take_returned(relay.live, {"newer_entry": entry(Relay(relay.live.relay_key, partner.url)).to_json()})
    assert (await relay.command("promote", "--force"))[0] == 0
    await until(known_as, equals=relay.name)

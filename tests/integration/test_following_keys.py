"""Gateways follow a replaced signing key and TLS key, whatever a thief has signed before."""

import asyncio
import json
import time
from contextlib import AsyncExitStack
from dataclasses import replace
from types import SimpleNamespace

import pytest

from relay.directory.identity import NetworkIdentity
from relay.directory.reset import reset_directory
from rmb_peer.commands import backup, dead, restore
from rmb_peer.durable import keys as durable_keys
from rmb_peer.durable.sending.transfer import Timing
from rmb_peer.gateway.app import Gateway
from rmb_peer.protocol.directory.entry import Version
from rmb_peer.protocol.directory.facts import Relay, Removal, Retirement, fact_of, sign_fact
from rmb_peer.protocol.directory.keys_fact import Keys
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.queues import keys as queue_keys
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.network import feed, key_changes, tls_changes
from rmb_peer.registry.network.void_sites import VoidSites
from tests.integration.combinations.tunnels import Tunnel
from tests.integration.test_following_relays import network, short_times  # noqa: F401
from tests.support.certificates import issue
from tests.support.directory import key_of
from tests.support.gateways import request_json
from tests.support.ports import server_port
from tests.support.processes import run_here
from tests.support.waiting import NEVER_S, PATIENCE_S, until

pytestmark = pytest.mark.slow

RECOVERY = Ed25519Signer(key_of(50))


@pytest.fixture
async def acme(network, monkeypatch):  # noqa: F811
    monkeypatch.setattr(feed, "PAUSE_S", 0.05)
    monkeypatch.setattr(key_changes, "AGAIN_S", 0.2)
    monkeypatch.setattr(tls_changes, "AGAIN_S", 0.2)
    monkeypatch.setattr("rmb_peer.durable.parts.Timing", lambda: Timing(retry_max_s=0.25, timeout_s=2))
    live = network.primary.now.live
    await live.writer.add(Keys.first(live.network.signer(), RECOVERY))
    return network


async def facts_at(relay):
    pages = [await relay.now.live.store.page(channel, 0) for channel in ("all", "sites")]
    return [fact_of(entry) for page in pages for _, entry in page.numbered]


async def replace_key(relay, facts, number):
    """Restart a relay with a new signing key that has signed only `facts`, and with a new TLS key."""
    keys, new = relay.now.live.network.keys, Ed25519Signer(key_of(number))
    redis, _, folder = relay._place
    await relay.stop()
    stated = next(one for one in facts if isinstance(one, Keys))
    stated = stated.replaced(keys.network, RECOVERY, new.account, time.time() + number)
    entries = [sign_fact(new, stated if isinstance(one, Keys) else one, Version(1, 1)) for one in facts]
    await reset_directory(redis, NetworkIdentity("acme", keys.network, key_of(number), keys.after(entries)), entries)
    (folder / "tls-key.new.pem").write_bytes(issue(number).key)
    await relay.start("--network=acme")


def view_of(site):
    return site.gateway.names._view


async def has_followed(relay, *sites):
    keys = relay.now.live.network.keys
    await until(lambda: all(view.keys == keys and view.pending is None for view in map(view_of, sites)))
    for site in sites:
        await site.uses(relay)
        await site.is_listed(relay)


@pytest.mark.release
async def test_sites_come_back_from_a_forged_removal_and_from_forged_relays(acme, monkeypatch):
    lisbon, porto, faro = [await acme.site(name, metered=name == "porto") for name in ("lisbon", "porto", "faro")]
    await has_followed(relay := acme.primary, lisbon, porto, faro)
    genuine, live = await facts_at(relay), relay.now.live
    assert await lisbon.gateway.names.resolve("porto") == porto.id
    await live.writer.add(*(Removal(site.id, (site.identity.account,)) for site in (porto, faro)))
    await until(lambda: all(len(view_of(site).directory.removed) for site in (lisbon, porto, faro)))
    await faro.stop()
    await relay.stop()
    forged = (Retirement(live.directory.primary.relay), Relay(key_of(9), f"wss://127.0.0.1:{server_port()}"))
    await view_of(lisbon).source._copy.add([sign_fact(live.network.signer(), one, Version(9, 1)) for one in forged])
    await until(lambda: relay.url not in lisbon.gateway._relays.plan._links)

    await replace_key(relay, genuine, 1)
    await has_followed(relay, lisbon, porto)
    assert await lisbon.gateway.names.resolve("porto") == porto.id
    await a_message_waits_for_the_new_directory(relay, lisbon, porto, monkeypatch)
    await faro.start()  # it has missed two keys
    await has_followed(relay, faro)
    await until(lambda: [view_of(site).summary(0)["site"] for site in (porto, faro)], equals=["porto", "faro"])
    for site in (lisbon, porto, faro):
        await until(site.problems, equals="")


async def a_message_waits_for_the_new_directory(relay, lisbon, porto, monkeypatch):
    view, inbox = view_of(porto), queue_keys.command_list("load")
    forged = sign_fact(relay.now.live.network.signer(), Removal(lisbon.id, (key_of(9),)), Version(9, 1))
    genuine = await facts_at(relay)
    await relay.stop()
    await view.source._copy.add([forged])
    assert lisbon.id in view.source.exclusions.current

    async def fail(url):
        raise RegistryUnavailable("busy")

    with monkeypatch.context() as patch:
        patch.setattr(view.source._exchange._keys, "prove", fail)
        await replace_key(relay, genuine, 2)
        await has_followed(relay, lisbon)
        await lisbon.redis.lpush(queue_keys.LOCAL_REQUESTS, request_json(porto.id, cmd="load"))
        await until(lambda: porto.gateway._relays.plan._links[relay.url].received)
        await until(porto.problems)
        assert not view.source.exclusions.in_doubt.is_set()  # the forged removal has dropped nothing
    view.source.hurry()
    await until(lambda: porto.redis.llen(inbox), equals=1)


INBOX = queue_keys.command_list("load")


async def deliver(sender, receiver, **fields):
    before = await receiver.redis.llen(INBOX)
    await sender.redis.lpush(queue_keys.LOCAL_REQUESTS, request_json(receiver.id, cmd="load", exp=600, **fields))
    await until(lambda: receiver.redis.llen(INBOX), equals=before + 1)


@pytest.mark.release
async def test_only_the_open_requests_of_a_wrongly_removed_site_are_requeued(acme):
    lisbon, porto, faro = [await acme.site(name) for name in ("lisbon", "porto", "faro")]
    genuine = await facts_at(relay := acme.primary)
    for sender, fields in [(porto, {}), *[(porto, {"keep": 600})] * 5, (faro, {"keep": 600})]:
        await deliver(sender, lisbon, **fields)
    _, last, given_up, reported, leased, first, plain = await lisbon.redis.lrange(INBOX, 0, -1)
    await lisbon.redis.lrem(INBOX, 1, leased)
    await lisbon.redis.set("rmb:alive:busy", 1, ex=NEVER_S)  # without a heartbeat, the janitor requeues the request
    await lisbon.redis.lpush("rmb:lease:busy:0:load", leased)  # its worker runs it, whatever happens next
    await until(lambda: porto.redis.zcard(durable_keys.AWAITED_DEADLINES), equals=5)
    forged, removal = (Removal(site.id, (site.identity.account,)) for site in (porto, faro))
    await relay.now.live.writer.add(forged, removal)
    await until(lambda: lisbon.redis.xlen(queue_keys.DEAD), equals=7)
    await porto.redis.lpush(queue_keys.LOCAL_REQUESTS, request_json(lisbon.id, cmd="load", exp=600, keep=600))
    await lisbon.stop()
    assert await porto.redis.delete(f"{durable_keys.AWAITED_PREFIX}{lisbon.id} {json.loads(given_up)['ref']}")
    assert await lisbon.redis.delete(f"{queue_keys.OWED_PREFIX}{porto.id} {json.loads(reported)['ref']}")

    await replace_key(relay, [*genuine, removal], 1)
    await has_followed(relay, porto)
    await lisbon.start()
    await until(lambda: lisbon.redis.llen(INBOX), equals=4)
    assert await lisbon.redis.rpop(INBOX, 3) == [plain, first, last]
    assert await lisbon.redis.xlen(queue_keys.DEAD) == 4


@pytest.fixture
async def leak(acme):
    """A site with one waiting request of its own and two of the thief's site; that site; and the genuine facts."""
    lisbon = await acme.site("lisbon")
    genuine, thief = await facts_at(acme.primary), await acme.site("thief")
    await deliver(lisbon, lisbon)
    await deliver(thief, lisbon)
    await deliver(thief, lisbon, keep=600)
    return lisbon, thief, genuine


async def only_the_genuine_request_waits(site):
    await until(lambda: site.redis.xlen(queue_keys.DEAD), equals=2)
    retried = await run_here(dead.main, "retry", "--all", "--redis", site.config.redis)
    assert "--any-sender" in retried.out.decode() + retried.err
    assert [json.loads(one)["src"] for one in await site.redis.lrange(INBOX, 0, -1)] == [str(site.id)]


@pytest.mark.release
async def test_a_void_site_loses_its_requests_and_connections_until_it_is_admitted(acme, leak):
    (lisbon, thief, genuine), relay = leak, acme.primary
    admitted = [one for one in await facts_at(relay) if getattr(one, "twin_id", None) == thief.id]
    async with AsyncExitStack() as stack:
        ends = (SimpleNamespace(redis_url=one.config.redis, known_as=one.id) for one in (thief, lisbon))
        tunnel = await Tunnel(stack, *ends).open()
        await replace_key(relay, genuine, 1)
        with pytest.raises(ConnectionResetError):
            await asyncio.wait_for(tunnel._ends[1][0].read(1), PATIENCE_S)
        assert (view_of(lisbon).keys, view_of(lisbon).pending) == (relay.now.live.network.keys, None)
    await only_the_genuine_request_waits(lisbon)
    cache = lisbon.gateway.names._registry
    await until(VoidSites(cache.known_twins(), view_of(lisbon).key).read, equals={thief.id: False})

    await thief.stop()
    await relay.now.live.writer.add(*admitted)
    await thief.start()
    await has_followed(relay, thief)
    cache.expire_all()  # a late frame may have left the twin cached as unknown
    await deliver(thief, lisbon)
    await lisbon.stop()
    await lisbon.start()
    await until(lambda: lisbon.redis.exists(queue_keys.DEPARTED), equals=0)
    assert await lisbon.redis.llen(INBOX) == 2


@pytest.mark.release
async def test_a_report_does_not_wait_for_a_void_site(acme, leak):
    lisbon, thief, genuine = leak
    await thief.stop()
    response = {"ref": json.loads(await lisbon.redis.lpop(INBOX))["ref"], "dst": str(thief.id), "json": 1}
    await lisbon.redis.lpush("msgbus.system.reply", json.dumps(response))
    reports = f"{durable_keys.QUEUE_PREFIX}{thief.id}/reports"
    await until(lambda: lisbon.redis.exists(reports))
    await replace_key(acme.primary, genuine, 1)
    await until(lambda: lisbon.redis.exists(reports), equals=0)


async def test_a_restored_backup_from_before_the_replacement_follows(acme, leak, tmp_path, monkeypatch):
    (lisbon, thief, genuine), relay = leak, acme.primary
    words = (str(tmp_path / "backup"), "--redis", lisbon.config.redis)
    monkeypatch.setattr(Gateway, "relay_file", file := tmp_path / "gateway.relays.json")
    await thief.stop()
    await lisbon.stop()
    assert (await run_here(backup.main, *words)).code == 0
    await replace_key(relay, genuine, 1)
    for has_new_key_in_file in (False, True):
        assert file.exists() == has_new_key_in_file
        await lisbon.redis.flushall()
        assert (await run_here(restore.main, *words)).code == 0
        await lisbon.start()
        await has_followed(relay, lisbon)
        await only_the_genuine_request_waits(lisbon)
        await deliver(lisbon, lisbon)
        await lisbon.stop()


@pytest.mark.release
@pytest.mark.parametrize("active", ["has followed", "has missed it"])
async def test_a_standby_takes_over_after_the_replacement(acme, leak, active):
    (lisbon, thief, genuine), relay = leak, acme.primary
    await thief.stop()
    await lisbon.stop()
    await lisbon.start(standby=True)
    standby = Gateway(replace(lisbon.config, standby=True), lisbon.identity)
    running = asyncio.create_task(standby.run())
    try:
        await until(lambda: standby._standby and standby._standby.candidate.why_not_ready is None)
        if active == "has missed it":
            view_of(lisbon).source._copy._follow_keys = unavailable
        await replace_key(relay, genuine, 1)
        if active == "has followed":
            await has_followed(relay, lisbon)
    finally:
        await lisbon.stop()
        lisbon.gateway, lisbon._task = standby, running
    await until(lambda: standby.twin)
    await has_followed(relay, lisbon)
    await only_the_genuine_request_waits(lisbon)
    await deliver(lisbon, lisbon)


def unavailable(entries):
    raise RegistryUnavailable("busy")


@pytest.mark.release
async def test_messages_for_the_name_of_a_void_site_reach_its_next_holder_once_that_is_accepted(acme, monkeypatch):
    monkeypatch.setattr("rmb_peer.registry.site_names.RECHECK_S", 0.1)
    monkeypatch.setattr("rmb_peer.registry.site_names.FAILURE_S", 0.1)
    lisbon, relay = await acme.site("lisbon"), acme.primary
    genuine, void = await facts_at(relay), await acme.site("porto")
    assert await lisbon.gateway.names.resolve("porto") == void.id
    await void.stop()
    request = json.loads(request_json(void.id, cmd="load", exp=600, keep=600)) | {"dst": ["porto"]}
    await lisbon.redis.lpush(queue_keys.LOCAL_REQUESTS, json.dumps(request))
    await until(lambda: lisbon.redis.exists(f"{durable_keys.QUEUE_PREFIX}{void.id}"))
    await replace_key(relay, genuine, 1)
    await has_followed(relay, lisbon)

    async def is_unknown():
        return b"unknown twin" in (await lisbon.redis.hget(f"{durable_keys.STATE_PREFIX}{void.id}", "error") or b"")

    await until(is_unknown)
    porto = await acme.site("porto", "successor")
    await until(lambda: lisbon.gateway.names.changes.conflicts, equals={"porto": porto.id})
    assert await porto.redis.llen(INBOX) == 0
    await lisbon.gateway.names._registry.name_pins().accept("porto")
    await until(lambda: porto.redis.llen(INBOX), equals=1)

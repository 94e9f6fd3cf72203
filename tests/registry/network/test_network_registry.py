"""The registry `network:KEY` against real relays."""

import asyncio
import re
import time
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from rmb_peer.protocol.directory.facts import Membership, Removal, Suspension
from rmb_peer.registry.cached import FRESH_S, NOT_CACHED, OWN_FRESH_S, CachedRegistry
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.errors import AccountDeleted, RegistryRefused, RegistryUnavailable
from rmb_peer.registry.hosts import Host
from rmb_peer.registry.http import JsonClient
from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.network import exchange, feed
from rmb_peer.registry.opening import open_registry
from rmb_peer.registry.urls import network_url, parse_registry_url
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.directory import key_of
from tests.support.named_network import named_relay, relay_on
from tests.support.services import put_back, snapshot, valkey
from tests.support.silent_address import silent
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import NEVER_S, until

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(feed, "PAUSE_S", 0.05)


@asynccontextmanager
async def site(key, urls, member, folder=None, groups=(), *, follows=True, metered=False, **options):
    credentials = Credentials(member.signer)
    registry = open_registry(network_url(key), relays=urls, credentials=credentials, metered=metered)
    cache = CachedRegistry(registry, **options)
    if folder is not None:
        cache.remember(KnownTwins.in_folder(folder))
    cache.network().follow_groups(groups)
    await cache.load_exclusions()
    tasks = [asyncio.create_task(cache.follow())] if follows else []
    try:
        yield cache
    finally:
        await end_tasks(tasks)
        await cache.close()


def network_key(relay):
    return relay.live.network.key


@pytest.mark.release
async def test_the_copy_follows_changes_and_outlasts_the_relay(tmp_path, monkeypatch):
    monkeypatch.setattr(exchange, "PAGE", 2)
    async with named_relay(tmp_path / "relay") as relay:
        key, urls = network_key(relay), [relay.url]
        lisbon, porto, faro = [await relay.join(name, "shops") for name in ("lisbon", "porto", "faro")]
        async with site(key, urls, lisbon, tmp_path, {"shops"}) as cache:
            view = cache.network()
            assert view.directory.members("shops") == {lisbon.id, porto.id, faro.id}
            assert (await cache.get_by_account(lisbon.signer.account)).id == lisbon.id
            assert ((await cache.get_by_name("porto")).id, await cache.name_of(faro.id)) == (porto.id, "faro")

            await relay.live.writer.add(Membership(faro.id, "north"))
            view.follow_groups({"shops", "north"})
            await until(lambda: view.knows_group("north"))
            await relay.live.writer.add(Membership(porto.id, "north"), Suspension(faro.id))
            await until(lambda: view.directory.members("north"), equals={faro.id, porto.id})
            await until(lambda: set(cache.exclusions.current), equals={faro.id})

            assert (await relay.command("rename", "lisbon", "lisboa"))[0] == 0
            await relay.live.writer.add(Membership(lisbon.id, "south"))
            await until(lambda: (view.own_site.name, view.own_groups), equals=("lisboa", ["shops", "south"]))
            with pytest.raises(RegistryRefused, match="rmb-relay rename lisboa lisbon"):
                await cache.put_name(lisbon.signer, "lisbon")

            await relay.live.writer.add(Suspension(faro.id, False), Removal(porto.id, (porto.signer.account,)))
            await until(lambda: set(cache.exclusions.current), equals={porto.id})
            assert await cache.get(porto.id) is None
            await relay.live.writer.add(Suspension(lisbon.id))
            await until(lambda: lisbon.id in cache.exclusions.current)
            await until(lambda: stored_count(tmp_path, f"suspended/{lisbon.id}"))

    async with site(key, urls, lisbon, tmp_path, {"shops", "north", "other"}, follows=False) as cache:
        view = cache.network()
        assert view.loaded == {"all", "@shops", "@north"}
        assert view.directory.members("north") == {faro.id, porto.id}
        assert porto.id in view.directory.removed
        assert view.confirmed_at_s is not None


async def stored_count(folder, key):
    return len(await KnownTwins.in_folder(folder).directory_table().matching(f"* {key}"))


@pytest.mark.release
async def test_a_removed_site_is_told_so_when_it_checks_its_record(tmp_path):
    async with named_relay(tmp_path) as relay:
        lisbon = await relay.join("lisbon")
        async with site(network_key(relay), [relay.url], lisbon, follows=False) as cache:
            twin = await cache.get_by_account(lisbon.signer.account)
            await relay.live.writer.add(Removal(lisbon.id, (lisbon.signer.account,)))
            await until(lambda: lisbon.id in relay.live.directory.removed)
            with pytest.raises(AccountDeleted):
                await cache.put(lisbon.signer, twin.relays, None)


async def test_a_metered_site_loads_a_new_group_without_waiting_for_its_poll(tmp_path, monkeypatch):
    monkeypatch.setattr(feed, "METERED_POLL_S", NEVER_S)
    async with named_relay(tmp_path) as relay:
        lisbon = await relay.join("lisbon", "shops")
        async with site(network_key(relay), [relay.url], lisbon, metered=True) as cache:
            await until(lambda: cache._inner._changes._at)
            cache.network().follow_groups({"shops"})
            await until(lambda: cache.network().knows_group("shops"))


async def test_a_site_repairs_a_restored_relay_that_does_not_know_it(tmp_path):
    async with valkey(tmp_path) as (server, redis):
        flags = "--network", "acme", "--tls", "off"
        async with relay_on(redis, server.url, tmp_path, *flags) as relay:
            key, urls, port = network_key(relay), [relay.url], int(relay.name.rpartition(":")[2])
            porto = await relay.join("porto")
            backup, sealed = (
                await snapshot(redis),
                await relay.live.store.digests(["invitations", "history", "history.relay"]),
            )
            lisbon = await relay.join("lisbon", "south")
            await relay.live.writer.add(Membership(porto.id, "shops"), Removal(7, (key_of(7),)))
            async with site(key, urls, lisbon, tmp_path / "site", {"shops"}, follows=False) as cache:
                before = await cache.get_by_account(lisbon.signer.account)
            digests = await relay.live.store.digests() | sealed  # no site has those
        await put_back(redis, backup)
        async with relay_on(redis, server.url, tmp_path, *flags, port=port) as relay:
            assert (await relay.request("GET", "/network/digests", key=lisbon.signer))[0] == 401
            async with site(key, urls, lisbon, tmp_path / "site", {"shops"}) as cache:
                assert (await cache.put(lisbon.signer, before.relays, None)).id == lisbon.id
                await until(relay.live.store.digests, equals=digests)
            assert (await relay.request("GET", f"/twins/{lisbon.id}", key=porto.signer))[0] == 200


@pytest.mark.release
async def test_the_changes_come_from_the_primary_again_when_it_is_back(tmp_path, monkeypatch):
    monkeypatch.setattr(feed, "RETURN_S", 0.1)
    async with valkey(tmp_path) as (server, redis), AsyncExitStack() as stack:
        flags = "--network", "acme", "--tls", "off"
        async with relay_on(redis, server.url, tmp_path, *flags) as relay:
            url, port, lisbon = relay.url, int(relay.name.rpartition(":")[2]), await relay.join("lisbon")
            second = await stack.enter_async_context(named_relay(tmp_path / "b", join=await relay.invite("--relay")))
            cache = await stack.enter_async_context(site(network_key(relay), [url], lisbon))
            changes, gaps = cache._inner._changes, []
            cache.network().gap_listeners.append(lambda: gaps.append(True))
            await until(lambda: changes._at and changes._at.address.url, equals=url)
            await until(second.live.store.digests, equals=await relay.live.store.digests())
        with silent(port):
            await until(lambda: changes._at.address.url, equals=second.url)
            assert await cache.name_of(lisbon.id) == "lisbon"
        async with relay_on(redis, server.url, tmp_path, *flags, port=port):
            await until(lambda: changes._at.address.url, equals=url)
        assert len(gaps) >= 2


@pytest.mark.release
async def test_the_second_relay_serves_a_site_that_only_has_the_primary_configured(tmp_path):
    async with valkey(tmp_path) as (server, redis):
        primary = relay_on(redis, server.url, tmp_path, "--network", "acme", "--tls", "off")
        async with AsyncExitStack() as stack, AsyncExitStack() as first:
            relay = await first.enter_async_context(primary)
            key, urls = network_key(relay), [relay.url]
            second = named_relay(tmp_path / "second", join=await relay.invite("--relay"))
            second = await stack.enter_async_context(second)
            lisbon, porto = await relay.join("lisbon"), await relay.join("porto")
            running = await stack.enter_async_context(site(key, urls, lisbon, tmp_path / "site"))

            async def second_has_porto():
                return (await second.request("GET", f"/twins/{porto.id}", key=lisbon.signer))[0] == 200

            await until(second_has_porto)
            await first.aclose()
            async with site(key, urls, lisbon, tmp_path / "site", follows=False) as restarted:
                assert (await restarted.get_by_name("porto")).id == porto.id
                assert await restarted.get_by_name("faro") is None
                with pytest.raises(RegistryUnavailable, match="promote"):
                    await restarted.put(lisbon.signer, frozenset(["other.example.org"]), None)
            async with site(key, urls, lisbon, follows=False) as beside:
                with pytest.raises(RegistryUnavailable):
                    await beside.get_by_name("porto")
                beside.network().gateway_store = tmp_path / "site"
                assert (await beside.get_by_name("porto")).id == porto.id
            await second.live.writer.promote()
            await second.live.writer.add(Removal(porto.id, (porto.signer.account,)))
            await until(lambda: porto.id in running.exclusions.current)


async def test_a_site_refreshes_its_own_record_without_its_entries_and_its_ticket(tmp_path, monkeypatch):
    sent, request = [], JsonClient.request

    def recording(client, method, path, **options):
        sent.append((path, list(options.get("headers", ()))))
        return request(client, method, path, **options)

    async with named_relay(tmp_path) as relay:
        lisbon = await relay.join("lisbon", "shops")
        credentials = Credentials(lisbon.signer, [relay.url], lambda _: "ticket")
        registry = open_registry(network_url(network_key(relay)), relays=[relay.url], credentials=credentials)
        try:
            twin = await registry.get_by_account(lisbon.signer.account)
            monkeypatch.setattr(JsonClient, "request", recording)
            assert await registry.get(lisbon.id) == twin
        finally:
            await registry.close()
    assert sent == [(f"/twins/{lisbon.id}", ["Authorization"])]


@pytest.mark.release
async def test_a_site_relies_on_the_feed_for_its_own_record(tmp_path):
    now_s = 0.0
    async with named_relay(tmp_path) as relay:
        key, urls = network_key(relay), [relay.url]
        lisbon, porto = await relay.join("lisbon"), await relay.join("porto")
        async with site(key, urls, lisbon, clock=lambda: now_s) as cache:
            own, _ = await cache.get_by_account(lisbon.signer.account), await cache.get(porto.id)
            now_s += FRESH_S
            assert (cache.peek(lisbon.id), cache.peek(porto.id)) == (own, NOT_CACHED)

            async with site(key, urls, lisbon, follows=False) as other:
                moved = await other.put(lisbon.signer, own.relays | {"second.example"}, None)
            await until(lambda: cache.peek(lisbon.id), equals=moved)
            now_s += OWN_FRESH_S
            assert cache.peek(lisbon.id) is NOT_CACHED


async def test_a_poll_of_the_directory_has_only_the_necessary_headers(tmp_path):
    class Recording(TcpProxy):
        sent = b""

        async def to_server(self, data, connection):
            self.sent += data
            return data

    query = {"directory": "all", "background": "1"}
    async with named_relay(tmp_path) as relay, Recording(int(relay.name.rpartition(":")[2])) as wire:
        host = Host(f"http://127.0.0.1:{wire.port}", None, NEVER_S, NEVER_S, terse=True)
        try:
            rejected = await host.request("GET", "/changes", query=query)
            headers = Credentials((await relay.join("lisbon")).signer).headers(
                parse_registry_url(f"http://{relay.name}"), int(time.time())
            )
            served = await host.request("GET", "/changes", query=query, headers=headers)
        finally:
            await host.http.close()
    assert (rejected.status, rejected.heard.by_our_relay, served.status) == (401, True, 200)
    assert set(served.heard.headers) == {"cache-control", "content-type", "content-length", "date"}
    assert set(re.findall(rb"\n([\w-]+):", wire.sent)) == {b"Host", b"User-Agent", b"Authorization"}


@pytest.mark.ci_rows("False")
@pytest.mark.parametrize("is_silent", [False, True])
async def test_the_name_that_came_with_a_record_replaces_a_failed_lookup(tmp_path, monkeypatch, is_silent):
    async def fail(*_, **__):
        await asyncio.sleep(NEVER_S if is_silent else 0)
        raise RegistryUnavailable("busy")

    async with named_relay(tmp_path) as relay:
        office, lisbon = await relay.join("office"), await relay.join("lisbon")
        async with site(network_key(relay), [relay.url], office, follows=False) as cache:
            await cache.get(lisbon.id)
            monkeypatch.setattr(Host, "request", fail)
            assert await cache.name_of(lisbon.id) == "lisbon"
            is_silent = False
            with pytest.raises(RegistryUnavailable):
                await cache.name_of(lisbon.id)

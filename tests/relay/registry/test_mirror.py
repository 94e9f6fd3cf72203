"""A relay keeps a copy of another relay's registry, and clients use the copy while that relay is offline."""

import asyncio
import time
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from aiohttp import web

from relay.http.status_view import view_of
from relay.monitoring.metrics import Metrics
from relay.monitoring.registry_copy import Condition, CopyState
from relay.monitoring.totals import Totals
from relay.registry.mirror import follower as following
from relay.registry.mirror.copy import RegistryCopy
from relay.registry.mirror.follower import Follower
from relay.registry.opening import open_lookup
from relay.registry.store import RegistryStore
from relay.settings.config import RelayConfig
from relay.signin.admission import AdmissionRule
from relay.signin.membership import AdmissionControl
from relay.store import keys
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.errors import NotAdmitted, RegistryUnavailable
from rmb_peer.registry.exclusions import Exclusion, Exclusions
from rmb_peer.registry.http import JsonClient
from rmb_peer.registry.opening import open_registry
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from tests.support.cluster import cluster
from tests.support.hosted_registry import Listener, hosted, prekey, record, scripted_host, serve, signer
from tests.support.services import put_back, snapshot, valkey
from tests.support.waiting import until

pytestmark = pytest.mark.slow

RELAYS = frozenset({"relay.test"})


@pytest.fixture
async def stores(tmp_path):
    """The Redis of the first relay, and that of the second."""
    async with valkey(tmp_path / "1") as (_, first), valkey(tmp_path / "2") as (_, second):
        yield first, second


async def enter(store, name, twin_id, version=1, site=None):
    await store.store(record(name, twin_id, version), returning=True)
    if site:
        signed = SignedName.make(signer(name), twin_id, site, version)
        await store.store_name(signed, await store.check_name(signed))


async def contents(store):
    records = await store.page(0, 100)
    names = await store.signed_names([one.twin.id for one in records])
    holders = {one.name: await store.id_of_name(one.name) for one in names.values()}
    return [one.to_json() for one in records], names, holders, await store.exclusions.page(0, 100)


@asynccontextmanager
async def follower_of(url, redis, **options):
    client, copy = JsonClient(f"{url}/registry/v1"), RegistryCopy(redis)
    follower = Follower(copy, client, **options)

    async def catch_up():
        while (state := await follower.step()).condition == Condition.COPYING or state.compared_to is not None:
            pass
        return state

    try:
        yield copy, catch_up
    finally:
        await client.close()


@asynccontextmanager
async def second_relay(redis, first_url):
    """The registry part of a relay with `--registry first_url`; yields its URL and lookup."""
    app, names = web.Application(), set()

    async def card(request):
        return web.json_response({"registry": first_url, "registry_copy": True})

    app.router.add_get("/.well-known/rmb", card)
    async with asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
        options = {"app": app, "domains": names, "metrics": Metrics(), "connect": lambda: redis}
        membership = AdmissionControl(AdmissionRule(), None, None)
        lookup = await open_lookup(stack, tasks, RelayConfig(registry=first_url), membership=membership, **options)
        url = await stack.enter_async_context(serve(app))
        names.add(url.removeprefix("http://"))
        yield url, lookup


def client_of(*urls, name=None):
    relays = [url.replace("http", "ws") for url in urls]
    return open_registry("relay:", relays=relays, credentials=Credentials(signer(name), relays) if name else None)


async def until_copied(redis):
    async def is_current():
        return (await RegistryCopy(redis).state()).current_s

    await until(is_current)


async def test_the_copy_has_records_prekeys_names_and_exclusions(stores, monkeypatch):
    monkeypatch.setattr(following, "PAGE", 2)
    first = RegistryStore(stores[0])
    for twin_id, name in enumerate("abcde", 1):
        await enter(first, name, twin_id, site=f"site-{name}")
    await first.store_prekey(1, prekey(signer("a"), int(time.time()) - 7 * 86_400))
    await first.delete(4)
    await first.exclusions.publish([5], [])
    async with hosted(stores[0]) as url, follower_of(url, stores[1]) as (copy, catch_up):
        assert (await catch_up()).condition == Condition.CURRENT
        assert await contents(copy) == await contents(first)
        renamed = SignedName.make(signer("b"), 2, "porto", 2)
        for change in (
            lambda: first.store_name(renamed, record("b", 2).twin),
            lambda: enter(first, "c", 3, 2, site="site-b"),
            lambda: first.store_prekey(1, prekey(signer("a"), int(time.time()))),
            lambda: first.exclusions.publish([2], [5]),
            lambda: first.delete(3),
            lambda: first.exclusions.readmit(4),
            lambda: enter(first, "d", 4, 2),
        ):
            await change()
            await catch_up()
            assert await contents(copy) == await contents(first)
    assert all(key.endswith(keys.COPY.encode()) for key in await stores[1].keys())


async def test_the_copy_is_stored_on_a_cluster(stores, tmp_path):
    first = RegistryStore(stores[0])
    await enter(first, "a", 1, site="lisbon")
    await enter(first, "b", 2)
    await first.delete(2)
    async with (
        cluster(tmp_path / "cluster") as (_, redis),
        hosted(stores[0]) as url,
        follower_of(url, redis) as (copy, catch_up),
    ):
        await catch_up()
        assert await contents(copy) == await contents(first)
        assert len((await copy.changes(0, 10, excluded=True)).excluded) == 1


async def test_a_restored_registry_undoes_no_deletion_and_no_record(stores, caplog):
    first = RegistryStore(stores[0])
    await enter(first, "a", 1)
    await enter(first, "b", 2, site="porto")
    backup = await snapshot(stores[0])
    async with hosted(stores[0]) as url, follower_of(url, stores[1]) as (copy, catch_up):
        await enter(first, "a", 1, 2)
        await enter(first, "c", 3)
        await first.delete(2)
        await catch_up()
        await put_back(stores[0], backup)
        await catch_up()
        assert [one.twin for one in await copy.page(0, 10)] == [record("a", 1, 2).twin] == [await first.get(1)]
        assert await copy.exclusions.ids() == {2}
        assert await copy.id_of_name("porto") is None
        assert "has a twin that was deleted" in caplog.text
        for advised in (lambda: first.delete(2), lambda: first.exclusions.readmit(2), lambda: enter(first, "b", 2)):
            await advised()
        await catch_up()
        assert await contents(copy) == await contents(first)


async def test_the_copy_follows_a_recreated_registry(stores):
    first = RegistryStore(stores[0])
    for twin_id, name in enumerate("abcd", 1):
        await enter(first, name, twin_id, 3, site=f"site-{name}")
    await first.delete(3)
    await first.exclusions.publish([1], [])
    async with hosted(stores[0]) as url, follower_of(url, stores[1]) as (copy, catch_up):
        await catch_up()
        await stores[0].flushdb()
        for twin_id, name in enumerate("bae", 1):
            await enter(first, name, twin_id, site=f"site-{name}")
        await catch_up()
        assert await contents(copy) == await contents(first)
        assert await copy.id_of(signer("d").account) is None
        await enter(first, "c", 4)
        await catch_up()
        assert await copy.exclusions.ids() == {4}  # the deleted site, under its new id


async def test_a_registry_is_copied_without_its_forgeries_unless_it_is_outdated(stores, caplog):
    good, forged = record("a", 1), record("b", 2).to_json() | {"version": 9}
    name, rejected, now = SignedName.make(signer("a"), 1, "lisbon", 1), [], [1e9]
    async with scripted_host() as (host, url):
        host.answers["GET /changes"] = (200, {"feed": "f", "next": 2, "twins": []})
        host.answers["GET /twins"] = (200, {"twins": [good.to_json(), forged, 7], "names": [name.to_json()]})
        host.answers["GET /excluded"] = (200, {"excluded": [], "next": None})
        options = {"on_rejected": lambda: rejected.append(1), "now_s": lambda: now[0]}
        async with follower_of(url, stores[1], **options) as (copy, catch_up):
            assert (await catch_up()).condition == Condition.UNREACHABLE
            assert "upgrade to 0.11.0" in caplog.records[-1].fields["reason"]
            host.answers["GET /changes"] = (200, {"feed": "f", "next": 2, "twins": [], "names": []})
            state = await catch_up()
            assert (state.condition, state.public, len(rejected)) == (Condition.CURRENT, False, 2)
            assert (await copy.page(0, 10), await copy.id_of_name("lisbon")) == ([good], 1)
            host.answers["GET /twins"] = (200, {"twins": [], "next": None})
            await catch_up()
            assert host.asked.count("GET /twins") == 1
            now[0] += following.COMPARE_EVERY_S
            await catch_up()
            assert await copy.count() == 0


async def test_a_registry_that_allows_no_reading_is_reported(stores, caplog):
    async with hosted(stores[0], closed=True) as url, follower_of(url, stores[1]) as (_, catch_up):
        state = await catch_up()
    assert "--registry-read-from" in caplog.text
    totals = Totals({name: value for name, _, value in state.gauges(0, time.time)})
    view = view_of("b", (200, {"latency_ms": 1}), totals, [], None, 0.0)
    assert "not complete yet" in view.about
    assert "--registry-read-from" in view.problems[0]


async def test_clients_and_the_relay_use_the_copy_while_the_registry_is_offline(stores):
    first = RegistryStore(stores[0])
    await enter(first, "a", 1, site="lisbon")
    await enter(first, "b", 2)
    await first.delete(2)
    async with hosted(stores[0]) as url, second_relay(stores[1], url):
        await until_copied(stores[1])
    async with second_relay(stores[1], url) as (second, lookup):  # all start during the outage
        client = client_of(url, second)
        lisbon = record("a", 1).twin
        assert await lookup.get(1) == await client.get_by_name("lisbon") == lisbon
        assert await client.put(signer("a"), RELAYS, None) == lisbon
        exclusions = Exclusions()
        await exclusions.apply([Exclusion(9, b"", "suspended")])  # the copy lags, and does not end this
        client.report_exclusions(exclusions)
        listener = Listener(client)
        await until(lambda: set(exclusions.current) == {2, 9} and 2 in lookup.exclusions.current)
        await listener.stop()
        for lagging in (lambda: client.get(2), lambda: client.get(3), lambda: client.put(signer("c"), RELAYS, None)):
            with pytest.raises(RegistryUnavailable, match="did not answer"):
                await lagging()
        direct = RelayHostedRegistry(second)
        with pytest.raises(RegistryUnavailable, match="changes need the relay that hosts it"):
            await direct.put(signer("a"), frozenset({"other.test"}), None)
        async with hosted(stores[0], port=int(url.rpartition(":")[2])):
            moved = await direct.put(signer("a"), frozenset({"other.test"}), None)
            assert await first.get(1) == await client.get(1) == moved
        await direct.close()
        await client.close()


async def test_a_lagging_copy_is_not_taken_for_a_registry_that_went_back():
    async with scripted_host() as (first, url), scripted_host() as (second, second_url):
        first.answers["GET /.well-known/rmb"] = (200, {"registry": "/registry/v1"})
        second.answers["GET /.well-known/rmb"] = (200, {"registry": url, "registry_copy": True})
        first.answers["GET /twins/1"] = (200, record("a", 1, 2).to_json())
        second.answers["GET /twins/1"] = (200, record("a", 1).to_json())
        client = client_of(url, second_url)
        await client.get(1)
        first.answers["GET /twins/1"] = (503, {"error": "no Redis"})
        with pytest.raises(RegistryUnavailable, match="no Redis"):
            await client.get(1)
        assert "GET /twins/1" in second.asked
        assert "PUT /twins/1" not in first.asked + second.asked
        first.answers["GET /twins/2"] = lambda request: asyncio.Event().wait()
        second.answers["GET /twins/2"] = (200, record("b", 2).to_json())
        assert await client.get(2) == record("b", 2).twin  # without waiting for the silent registry
        await client.close()


async def test_the_copy_of_another_registry_is_not_used():
    async with scripted_host() as (first, url), scripted_host() as (second, second_url):
        first.answers["GET /.well-known/rmb"] = (200, {"registry": "/registry/v1"})
        second.answers["GET /.well-known/rmb"] = (200, {"registry": "http://other.test", "registry_copy": True})
        first.answers["GET /twins/1"] = (503, {"error": "no Redis"})
        second.answers["GET /twins/1"] = (200, record("a", 1).to_json())
        client = client_of(url, second_url)
        with pytest.raises(RegistryUnavailable, match="no Redis"):
            await client.get(1)
        await client.close()


async def test_only_twins_read_the_copy_of_a_private_registry(stores):
    """Even at a relay that is open to all."""
    copy = RegistryCopy(stores[1])
    for twin_id, name in enumerate("ab", 1):
        await copy.copy_record(record(name, twin_id))
    await copy.exclusions.publish([2], [])
    await copy.save(CopyState(public=False))
    async with scripted_host() as (_, url), second_relay(stores[1], url) as (second, _):
        for name in (None, "stranger", "b", "a"):
            client = RelayHostedRegistry(second, credentials=Credentials(signer(name)) if name else None)
            if name == "a":
                assert await client.get(1) == record("a", 1).twin
            else:
                with pytest.raises(NotAdmitted):
                    await client.get(1)
                with pytest.raises(NotAdmitted):
                    await client.put_prekey(1, b"x")
            await client.close()


async def test_a_relay_starts_with_the_exclusions_that_its_copy_has_missed(stores):
    async with scripted_host() as (host, url):
        host.answers["GET /changes"] = lambda request: asyncio.Event().wait()
        host.answers["GET /excluded"] = 200, {"excluded": [{"id": 3, "account": "", "state": "x"}], "next": None}
        await RegistryCopy(stores[1]).exclusions.publish([4], [])
        async with second_relay(stores[1], url) as (_, lookup):
            assert set(lookup.exclusions.current) == {3, 4}


async def test_a_change_of_the_copy_is_read_without_the_whole_set(stores, monkeypatch):
    monkeypatch.setattr("relay.registry.mirror.serving.LOOK_S", 0.01)
    copy = RegistryCopy(stores[1])
    await copy.exclusions.publish([1, 2], [])
    async with scripted_host() as (host, url):
        host.answers["GET /excluded"] = 503, {"error": "down"}
        async with second_relay(stores[1], url) as (_, lookup):
            await until(lambda: set(lookup.exclusions.current) == {1, 2})
            with monkeypatch.context() as patch:
                patch.setattr(RegistryCopy, "excluded", None)
                await copy.exclusions.publish([3], [1])
                await until(lambda: set(lookup.exclusions.current) == {2, 3})
            await stores[1].flushdb()
            await copy.exclusions.publish(range(5, 15), [])
            await until(lambda: set(lookup.exclusions.current) == set(range(5, 15)))


@pytest.mark.parametrize("later", [None, (404, {"error": "no such path"})], ids=["endless", "cut off"])
async def test_an_incomplete_list_of_exclusions_is_not_copied(stores, monkeypatch, later):
    monkeypatch.setattr(following, "PAGE", 2)
    monkeypatch.setattr(following, "EXCLUDED_MAX", 6)

    async def excluded(request):
        after = int(request.query["after"])
        if later and after:
            return web.json_response(later[1], status=later[0])
        return web.json_response({"excluded": [], "next": after + 1 if after < 50 else None})

    async with scripted_host() as (host, url), follower_of(url, stores[1]) as (copy, catch_up):
        host.answers["GET /changes"] = 200, {"feed": "f", "next": 0, "names": []}
        host.answers["GET /twins"] = 200, {"twins": []}
        host.answers["GET /excluded"] = excluded
        await copy.exclusions.publish([9], [])
        assert (await catch_up()).condition == Condition.UNREACHABLE
        assert await copy.exclusions.ids() == {9}


async def test_one_client_cannot_pass_on_more_claims_than_the_registry_allows_it(stores, monkeypatch):
    monkeypatch.setattr("relay.registry.api.CLAIMS_PER_MINUTE", 1)
    await RegistryCopy(stores[1]).save(CopyState(public=True))
    async with scripted_host() as (host, url), second_relay(stores[1], url) as (second, _):
        host.answers["POST /twins"] = 201, {"id": 1}
        client = JsonClient(f"{second}/registry/v1")
        statuses = [(await client.request("POST", "/twins", body={})).status for _ in range(2)]
        await client.close()
    assert statuses == [201, 429]

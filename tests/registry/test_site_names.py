"""Site names: signed, unique, pinned on first use, and usable while the registry is offline."""

import asyncio
import json
import time
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from relay.registry.errors import NameConflict
from relay.registry.store import RegistryStore
from relay.store.keys import REGISTRY_NAMES, REGISTRY_RECORDS
from rmb_peer.cli import main
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.site_names import check_site_name
from rmb_peer.protocol.twin_record import VERSION_MAX, sign_twin
from rmb_peer.protocol.working_keys import with_new_key, with_new_root, without_keys
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable, TwinChanged, UnknownName
from rmb_peer.registry.file import FileRegistry
from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from rmb_peer.registry.site_names import METERED_RECHECK_S, RECHECK_S, SiteNames
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.support.hosted_registry import hosted, record, scripted_host, signer
from tests.support.waiting import until

A, B, KEY = signer("a"), signer("b"), signer("key")
RELAYS = frozenset({"relay.test"})


class World:
    """A hosted registry with the twins 1 (A) and 2 (B), and readers that share one folder of pins."""

    def __init__(self, stack, redis, folder):
        self.stack, self.store, self.folder, self.now = stack, RegistryStore(redis), folder, 0.0
        self.host = AsyncExitStack()

    def client(self, url=None):
        registry = RelayHostedRegistry(url or self.url)
        self.stack.push_async_callback(registry.close)
        return registry

    def names(self, **local):
        registry = self.client()
        registry.remember(KnownTwins.in_folder(self.folder))
        names = SiteNames(registry, local, clock=lambda: self.now)
        self.stack.push_async_callback(names.close)
        return names


@pytest.fixture
async def world(redis, tmp_path):
    async with AsyncExitStack() as stack:
        world = World(stack, redis, tmp_path)
        await stack.enter_async_context(world.host)
        world.url = await world.host.enter_async_context(hosted(redis))
        world.registry = world.client()
        for key in (A, B):
            await world.registry.put(key, RELAYS, None)
        await world.registry.put_name(A, "lisbon")
        yield world


@pytest.mark.parametrize("name", ["", "7", "Lisbon", "a.b", "a\n", "-a", "é", "a" * 64, "\x1b[2J", None])
def test_invalid_names_are_rejected_in_printable_words(name):
    with pytest.raises(BadRequest, match="not a site name") as raised:
        check_site_name(name)
    assert str(raised.value).isprintable()


async def test_a_name_has_one_twin_until_it_is_renamed_or_deleted(world, redis):
    registry = world.registry
    stored = await redis.hgetall(REGISTRY_NAMES)
    await registry.put_name(A, "lisbon")
    assert await redis.hgetall(REGISTRY_NAMES) == stored
    with pytest.raises(RegistryRefused, match="lisbon is taken"):
        await registry.put_name(B, "lisbon")
    both = await asyncio.gather(*(registry.put_name(key, "porto") for key in (A, B)), return_exceptions=True)
    assert both.count(None) == 1
    await registry.put_name(A, "faro")
    await registry.put_name(B, "lisbon")
    assert [await registry.name_of(twin) for twin in (1, 2, 3)] == ["faro", "lisbon", None]
    await world.store.delete(2)
    assert await registry.get_by_name("lisbon") is None
    assert await redis.hlen(REGISTRY_NAMES) == 2
    await redis.hdel(REGISTRY_RECORDS, "1")  # as an older release deletes
    await registry.put(KEY, RELAYS, None)
    await registry.put_name(KEY, "faro")
    assert (await registry.get_by_name("faro")).id == 3


async def test_only_the_twin_can_name_itself_and_not_with_an_earlier_statement(world):
    for signed in (SignedName.make(B, 1, "x", VERSION_MAX), replace(SignedName.make(A, 1, "x", 5), name="y")):
        with pytest.raises(InvalidSignature):
            await world.store.check_name(signed)
    earlier = SignedName.make(A, 1, "porto", 1)
    with pytest.raises(NameConflict, match="later name"):
        await world.store.store_name(earlier, await world.store.check_name(earlier))


async def test_a_name_survives_new_keys_and_a_revoked_key_cannot_block_it(world):
    registry, now, root = world.registry, int(time.time()), signer("root")
    assert await world.names().resolve("lisbon") == 1
    twin = with_new_key(await registry.get(1), KEY, now, now + 3600)
    await registry.put_keys(sign_twin(twin, A))
    twin = with_new_root(twin, A, root.account, b"", now)
    await registry.put_keys(sign_twin(twin, root))
    assert (await registry.get_by_name("lisbon")).account == root.account
    assert await world.names().resolve("lisbon") == 1
    await world.client().put_name(KEY, "porto")
    last = SignedName.make(KEY, 1, "faro", VERSION_MAX)
    await world.store.store_name(last, await world.store.check_name(last))
    await registry.put_keys(sign_twin(without_keys(twin, {KEY.account}, now), root))
    assert await registry.name_of(1) is None
    await world.client().put_name(root, "lisbon")
    assert await registry.name_of(1) == "lisbon"


async def test_a_closed_registry_neither_shows_nor_stores_names_for_strangers(world, redis):
    async with hosted(redis, closed=True) as url:
        stranger = world.client(url)
        body = SignedName.make(B, 2, "porto", 1).to_json()
        for method, path in (("GET", "/names/lisbon"), ("GET", "/twins/1/name"), ("PUT", "/twins/2/name")):
            assert (await stranger.hosts.request(method, path, body=body if method == "PUT" else None)).status == 401


@pytest.mark.slow
async def test_a_pinned_name_is_not_redirected_until_the_change_is_accepted(world, capsys):
    running = world.names()
    assert await running.resolve("lisbon") == 1
    await world.store.delete(1)
    await world.registry.put_name(B, "lisbon")
    world.now += RECHECK_S
    await until(lambda: running.peek_id("lisbon") is None)
    for names in (running, world.names()):
        with pytest.raises(TwinChanged, match=r"lisbon was twin 1 .*`rmb-peer twin accept lisbon --data"):
            await names.resolve("lisbon")
        assert (await names.name_of(2), await names.name_of(1)) == (None, "lisbon")
    accept = ["twin", "accept", "lisbon", "--data", str(world.folder), "--json"]
    assert await asyncio.to_thread(main, accept) == 0
    assert json.loads(capsys.readouterr().out)["now"] == {"id": 2, "account_hex": B.account.hex()}
    assert await asyncio.to_thread(main, accept) == 1
    world.now += RECHECK_S
    assert await running.resolve("lisbon") == 2
    assert (await running.name_of(1), running.table()) == (None, {2: "lisbon"})


async def test_pinned_names_work_when_the_registry_has_lost_them_or_is_offline(world, redis):
    assert await world.names().resolve("lisbon") == 1
    await redis.delete(REGISTRY_NAMES)
    assert await world.names().resolve("lisbon") == 1
    await world.host.aclose()
    assert (await world.names().resolve("lisbon"), await world.names().name_of(1)) == (1, "lisbon")
    loaded = world.names()
    await loaded.load()
    assert (loaded.pinned_id("lisbon"), loaded.peek_name(1), await loaded.name_of(2)) == (1, "lisbon", None)
    assert (loaded.peek_id("lisbon"), await loaded.resolve("lisbon"), loaded.peek_id("lisbon")) == (None, 1, 1)
    with pytest.raises(RegistryUnavailable):
        await loaded.resolve("porto")


async def test_the_local_table_takes_precedence_in_both_directions(world):
    await world.registry.put_name(B, "porto")
    names = world.names(lisbon=2)
    assert [await names.resolve(name) for name in ("lisbon", "porto")] == [2, 2]
    assert [await names.name_of(twin) for twin in (1, 2)] == [None, "lisbon"]
    with pytest.raises(UnknownName, match="no site is named faro"):
        await names.resolve("faro")


async def test_a_host_cannot_make_up_a_name_and_an_older_one_says_that_it_has_none(world):
    async with scripted_host() as (host, url):
        registry, twin = world.client(url), record("a", 1).to_json()
        host.answers["GET /names/lisbon"] = (200, SignedName.make(B, 1, "lisbon", 1).to_json() | {"twin": twin})
        assert await registry.get_by_name("lisbon") is None
        porto = SignedName.make(A, 1, "porto", 1).to_json() | {"twin": twin}
        for answer in (porto, porto | {"name": "lisbon"}, []):
            host.answers["GET /names/lisbon"] = (200, answer)
            with pytest.raises(RegistryUnavailable, match="is refused"):
                await registry.get_by_name("lisbon")
        host.answers[f"GET /accounts/{A.account.hex()}"] = (200, twin)
        with pytest.raises(RegistryRefused, match="stores no names"):
            await registry.put_name(A, "lisbon")


async def test_a_registry_file_has_unique_names(tmp_path):
    path = tmp_path / "twins.json"
    twins = [{"id": n, "account": key.account.hex(), "relays": [], "name": "lisbon"} for n, key in ((1, A), (2, B))]
    path.write_text(json.dumps({"twins": twins}))
    with pytest.raises(RegistryUnavailable, match="lisbon is there twice"):
        await FileRegistry(path).get(1)
    del twins[1]["name"]
    path.write_text(json.dumps({"twins": twins}))
    registry = FileRegistry(path)
    names = SiteNames(registry, {})
    assert (await names.resolve("lisbon"), await names.name_of(1), await names.name_of(2)) == (1, "lisbon", None)
    await registry.put_name(A, "lisbon")
    for name, words in (("lisbon", "taken by twin 1"), ("porto", "the field `name`")):
        with pytest.raises(RegistryRefused, match=words):
            await registry.put_name(B, name)


async def test_a_metered_site_checks_names_less_often(world):
    names = SiteNames(world.registry, {}, clock=lambda: world.now, metered=True)
    assert await names.name_of(1) == "lisbon"
    await world.registry.put_name(A, "faro")
    world.now += RECHECK_S
    assert await names.name_of(1) == "lisbon"
    world.now += METERED_RECHECK_S
    assert await names.name_of(1) == "faro"

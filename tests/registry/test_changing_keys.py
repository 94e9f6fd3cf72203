"""Prekeys, working keys and roots in a hosted registry, as its clients meet them (spec sealed 2, 8)."""

import time
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from relay.registry.store import RegistryStore
from relay.store.keys import REGISTRY_KEYS
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.protocol.working_keys import with_new_key, with_new_root, without_keys
from rmb_peer.registry.errors import RegistryRefused, TwinChanged
from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.persistent_cache import decode_twin, encode_twin
from rmb_peer.registry.pins import Contradiction, RecordPins, until_restart
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from tests.support.hosted_registry import hosted, prekey, record, scripted_host, signer
from tests.support.services import emptied

pytestmark = pytest.mark.slow

ROOT, WORKER, HEIR, THIEF = map(signer, ("root", "worker", "heir", "thief"))
RELAYS, NOW = frozenset({"relay.test"}), int(time.time())
LATER = NOW + 86400


@pytest.fixture
async def redis(store_of_worker):
    async with emptied(store_of_worker) as client:
        yield client


@pytest.fixture
async def client(redis):
    async with hosted(redis) as url, AsyncExitStack() as stack:

        def make(at=url):
            stack.push_async_callback((registry := RelayHostedRegistry(at)).close)
            return registry

        yield make


@pytest.fixture
async def twin(client):
    twin = with_new_key(await client().put(ROOT, RELAYS, None), WORKER, NOW, LATER)
    await client().put_keys(sign_twin(twin, ROOT))
    return twin


async def test_only_a_newer_prekey_of_the_twin_is_shown(client, twin):
    old, new, registry = prekey(ROOT, NOW), prekey(WORKER, NOW + 1), client()
    assert [(await registry.put_prekey(1, one)).prekey for one in (old, new, old)] == [old, new, new]
    for twin_id, wrong in ((1, prekey(THIEF, NOW + 2)), (1, b"\xff"), (1, b""), (1, bytes(300)), (2, new)):
        with pytest.raises(RegistryRefused):
            await registry.put_prekey(twin_id, wrong)
    assert await registry.get(1) == twin


async def test_a_working_key_is_its_twin_until_it_is_revoked(client, twin, redis):
    assert await client().put(WORKER, frozenset(), None) == twin
    twin = await client().put(ROOT, frozenset({"moved.test"}), None)
    assert await RegistryStore(redis).id_of_signer(WORKER.account) == 1
    await client().put_keys(sign_twin(without_keys(twin, {WORKER.account}, NOW), ROOT))
    with pytest.raises(RegistryRefused, match="revoked"):
        await client().put(WORKER, RELAYS, None)
    assert await RegistryStore(redis).id_of_signer(WORKER.account) is None


async def test_a_replaced_root_can_do_nothing(client, twin):
    reader, pins = client(), RecordPins(until_restart)
    await reader.get(1)
    changed = sign_twin(with_new_root(twin, ROOT, HEIR.account, b"", NOW), HEIR)
    await client().put_keys(changed)
    assert await reader.get(1) == await client().put(WORKER, RELAYS, None) == pins.check(changed)
    with pytest.raises(RegistryRefused, match="has been replaced"):
        await client().put(ROOT, RELAYS, None)
    fork = sign_twin(with_new_root(twin, ROOT, THIEF.account, b"", LATER), THIEF)
    for stolen in (fork, sign_twin(replace(twin, version=LATER), ROOT)):
        with pytest.raises(RegistryRefused):
            await client().put_keys(stolen)
        with pytest.raises(Contradiction):
            pins.check(stolen)


@pytest.mark.parametrize("key", [ROOT, WORKER], ids=["root", "worker"])
@pytest.mark.parametrize("from_backup", [False, True])
async def test_a_host_that_has_lost_the_keys_gets_them_back(client, twin, redis, key, from_backup):
    kept = encode_twin(await client().put(key, RELAYS, None), "here")
    await redis.flushall()
    if from_backup:
        await client().put(ROOT, RELAYS, None)
    restarted = client()
    restarted.recall(decode_twin(kept, "here"))
    assert (await restarted.put(key, RELAYS, None)).id == 1
    assert (await client().get(1)).keys == twin.keys


async def test_the_index_of_keys_is_bounded_and_goes_with_its_twin(twin, redis):
    store = RegistryStore(redis)
    for number in range(40):
        twin = with_new_key(twin, signer(str(number)), NOW, LATER, others_until_s=NOW)
        await store.store(sign_twin(twin, ROOT))
    assert await redis.hlen(REGISTRY_KEYS) == 32 + 1
    await store.delete(1)
    assert not await redis.exists(REGISTRY_KEYS)


async def test_an_older_host(client, twin):
    async with scripted_host() as (host, url):
        host.answers["PUT /twins/1"] = 200, record("root", 1, twin.version).to_json()
        assert await client(url).put_prekey(1, prekey(ROOT, NOW)) is None
        with pytest.raises(RegistryRefused, match="upgrade"):
            await client(url).put_keys(sign_twin(twin, ROOT))


async def restored_after(change, client, redis, reader):
    """The reader sees a change, and then the host is restored to its state before it."""
    backup = {key: await redis.dump(key) for key in await redis.keys()}
    await client().put_keys(change)
    assert await reader.get(1) == change.twin
    await redis.flushall()
    for key, value in backup.items():
        await redis.restore(key, 0, value)


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("undone", ["revocation", "new root"])
async def test_another_gateway_sends_a_newer_record_back(client, twin, redis, tmp_path, undone, restart):
    def gateway():
        registry = client()
        if restart:
            registry.remember(KnownTwins.in_folder(tmp_path))
        return registry

    if undone == "revocation":
        change, stolen = sign_twin(without_keys(twin, {WORKER.account}, NOW), ROOT), WORKER
    else:
        change, stolen = sign_twin(with_new_root(twin, ROOT, HEIR.account, b"", NOW), HEIR), ROOT
    reader = gateway()
    await restored_after(change, client, redis, reader)
    assert await RegistryStore(redis).id_of_signer(stolen.account) == 1
    assert await (gateway() if restart else reader).get(1) == change.twin
    assert await RegistryStore(redis).id_of_signer(stolen.account) is None
    assert await client().get(1) == change.twin


async def test_a_host_that_rejects_the_newer_record_gets_it_once(client):
    async with scripted_host() as (host, url):
        reader = client(url)
        host.answers["GET /twins/1"] = 200, record("root", 1, 5).to_json()
        await reader.get(1)
        host.answers["GET /twins/1"] = 200, record("root", 1, 4).to_json()
        for _ in range(3):
            with pytest.raises(TwinChanged, match="older"):
                await reader.get(1)
        assert host.asked.count("PUT /twins/1") == 1


async def test_a_future_dated_prekey_yields_to_a_valid_one_and_cannot_be_replayed(client, twin):
    future, expired, valid = (prekey(ROOT, NOW + days * 86400) for days in (365, -2, 0))
    shown = [(await client().put_prekey(1, one)).prekey for one in (future, expired, valid, future)]
    assert shown == [future, future, valid, valid]

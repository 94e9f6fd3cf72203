"""Prekeys, working keys and new roots go through the log."""

import inspect
from dataclasses import replace

import pytest

from relay.registry.replicated.replica import DATA_KEYS
from relay.store import keys
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.registry.errors import RegistryRefused
from tests.registry import test_changing_keys as hosted
from tests.support import hosted_registry
from tests.support.agreed_registry import agreed
from tests.support.px_members import cluster_files

redis, client, twin = hosted.redis, hosted.client, hosted.twin


@pytest.fixture(autouse=True)
async def store(redis, monkeypatch):
    with cluster_files() as [config]:
        async with agreed(redis, config) as found:
            monkeypatch.setattr(hosted_registry, "RegistryStore", lambda _: found)
            yield found


@pytest.mark.ci_rows("test_a_replaced_root_can_do_nothing")
@pytest.mark.slow
@pytest.mark.parametrize(
    "rule",
    [
        hosted.test_only_a_newer_prekey_of_the_twin_is_shown,
        hosted.test_a_working_key_is_its_twin_until_it_is_revoked,
        hosted.test_a_replaced_root_can_do_nothing,
    ],
)
async def test_the_log_alone_builds_the_same(rule, store, client, twin, redis) -> None:
    """After what a hosted registry is held to, an empty store gets the same records, accounts and keys."""
    await rule(*(client, twin, redis)[: len(inspect.signature(rule).parameters)])
    names = (keys.REGISTRY_RECORDS, keys.REGISTRY_ACCOUNTS, keys.REGISTRY_KEYS)
    before = [await redis.hgetall(name) for name in names]
    await redis.flushall()
    await store.catch_up()
    assert [await redis.hgetall(name) for name in names] == before
    assert set(names) <= set(DATA_KEYS)


@pytest.mark.slow
async def test_a_name_is_rejected_with_advice(client, twin) -> None:
    with pytest.raises(RegistryRefused, match=r"shared registry stores no names.*\[names\]"):
        await client().put_name(hosted.ROOT, "lisbon")
    assert await client().name_of(twin.id) is None


@pytest.mark.slow
@pytest.mark.release
async def test_a_record_that_follows_an_earlier_version_is_rejected(client, twin) -> None:
    later = sign_twin(replace(twin, version=twin.version + 9), hosted.ROOT)
    with pytest.raises(RegistryRefused, match="changed meanwhile"):
        await client().put_keys(later, follows=twin.version - 1)
    await client().put_keys(later, follows=twin.version)

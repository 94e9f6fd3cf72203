"""No cache serves a record that the registry has contradicted, not even after a restart during an outage."""

from contextlib import asynccontextmanager

import pytest

from rmb_peer.registry.cached import NOT_CACHED, STALE_S, CachedRegistry
from rmb_peer.registry.errors import RegistryUnavailable, TwinChanged
from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.persistent_cache import PersistentTwinCache
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.support.hosted_registry import record, scripted_host

FORMER, NEW = record("former", 7, 1), record("new", 7, 1)
OUTAGE = (503, {"error": "away"})


@pytest.fixture
async def start(redis):
    """A function that runs a program with one answer for twin 7. An earlier run has cached `FORMER`."""
    async with scripted_host() as (host, url):

        @asynccontextmanager
        async def program(answer, *, has_pins=True, persists=True):
            host.answers["GET /twins/7"] = answer
            registry = RelayHostedRegistry(url)
            if has_pins:
                registry.remember(KnownTwins.in_redis(redis.execute_command))
            kept = PersistentTwinCache(redis.execute_command, "twin:{}".format, url, keep_s=STALE_S)
            cache = CachedRegistry(registry, kept=kept if persists else None)
            try:
                yield cache, registry, host.answers
            finally:
                await cache.close()

        for answer in ((200, FORMER.to_json()), OUTAGE):
            async with program(answer) as (cache, _, _):
                assert await cache.get(7) == FORMER.twin
        yield program


async def check_not_served(start, **options):
    async with start(OUTAGE, **options) as (cache, _, _):
        with pytest.raises(RegistryUnavailable):
            await cache.get(7)


@pytest.mark.parametrize("has_pins", [True, False])
@pytest.mark.parametrize("through_cache", [True, False])
async def test_another_account_drops_the_record(start, has_pins, through_cache):
    async with start((200, FORMER.to_json()), has_pins=has_pins) as (cache, registry, answers):
        await cache.get(7)
        answers["GET /twins/7"] = (200, NEW.to_json())
        with pytest.raises(TwinChanged):
            await (cache.refresh(7) if through_cache else registry.get(7))
        assert cache.peek(7) is NOT_CACHED
        with pytest.raises(TwinChanged):
            await cache.get(7)
    await check_not_served(start, has_pins=has_pins)


async def test_what_another_program_saw_counts_before_and_after_the_acceptance(start, redis):
    async with start((200, NEW.to_json()), persists=False) as (cache, _, _):
        with pytest.raises(TwinChanged):
            await cache.get(7)
    await check_not_served(start)
    assert await KnownTwins.in_redis(redis.execute_command).accept(7)
    await check_not_served(start)


async def test_a_conflict_of_an_earlier_run_ends_when_the_registry_agrees_again(start):
    async with start((200, NEW.to_json())) as (cache, _, _):
        with pytest.raises(TwinChanged, match="twin accept 7"):
            await cache.get(7)
    async with start((200, FORMER.to_json())) as (cache, _, _):
        assert list(await cache.known_twins().conflicts()) == [7]
        await cache.get(7)
        assert not await cache.known_twins().conflicts()


async def test_a_conflict_that_one_view_has_read_ends_through_another(redis):
    await KnownTwins.in_redis(redis.execute_command).under(["a.test"]).contradicted(NEW.twin)
    known = KnownTwins.in_redis(redis.execute_command)
    assert await known.under(["a.test"]).conflicts()
    await known.under(["a.test"]).check_account(FORMER.twin)
    assert not await known.under(["a.test"]).conflicts()


async def test_a_deleted_twin_does_not_come_back(start):
    async with start((404, {"error": "no such twin", "absent": True})) as (cache, _, _):
        assert await cache.get(7) is None
    await check_not_served(start)


async def test_an_event_replaces_a_record_that_is_only_persisted(start, redis):
    async with start(OUTAGE, has_pins=False) as (cache, _, _):
        cache.invalidate(NEW.twin)
        cache.invalidate(record("never looked up", 8, 1).twin)
    async with start(OUTAGE, has_pins=False) as (cache, _, _):
        assert await cache.get(7) == NEW.twin
    assert not await redis.exists("twin:8")

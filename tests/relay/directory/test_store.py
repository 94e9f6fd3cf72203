"""The directory in Redis behaves like the pure one."""

import asyncio
import random
from itertools import permutations

import pytest

from relay.directory.identity import NetworkIdentity, keep_network, read_network
from relay.directory.store import EVERY_CHANNEL, DirectoryStore
from relay.directory.writer import DirectoryWriter, NotPrimary
from rmb_peer.protocol.directory.entry import Entry, Version
from rmb_peer.protocol.directory.facts import Relay, Removal, Retirement, Site
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.registry.network.stored import StoredDirectory
from rmb_peer.registry.pin_tables import MemoryPinTable
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.protocol.directory.test_merging import CHANNELS, shown
from tests.support.directory import NAMES, NETWORK, NETWORK_SEED, TWINS, entry, key_of, random_fact

pytestmark = pytest.mark.slow

ACME = NetworkIdentity("acme", NETWORK.account, NETWORK_SEED)


@pytest.mark.parametrize("seed", range(5))
async def test_redis_merges_like_the_pure_copy(redis, seed):
    rng, store, pure, follower, after = random.Random(seed), DirectoryStore(redis), Directory(), Directory(), 0
    for _ in range(40):
        batch = [entry(random_fact(rng), rng.choice((9, 10, 2**52 + seed)), rng.randint(1, 2)) for _ in range(4)]
        assert [one.entry for one in await store.merge(batch)] == [one for one in batch if pure.merge(one)]
        _, after = await store.catch_up(follower, EVERY_CHANNEL, after)
    assert shown(follower) == shown(pure)
    assert await store.digests() == {channel: pure.digest(channel) for channel in CHANNELS}
    assert (await store.position()).latest == pure.latest
    assert [await store.holder(name) for name in NAMES] == [pure.holder(name) for name in NAMES]
    for twin in TWINS:
        part = await store.about_site(twin)
        for question in ("site", "name_of", "groups_of", "is_excluded"):
            assert getattr(part, question)(twin) == getattr(pure, question)(twin)
    for channel in CHANNELS:
        found, page = [], await store.page(channel, 0, 2)
        while page.numbered:
            found += (one for _, one in page.numbered)
            page = await store.page(channel, page.next, 2)
        assert sorted(found) == sorted(pure.entries(channel))


@pytest.mark.parametrize("fact", [Removal(1, (key_of(1),)), Retirement(key_of(1))], ids=["site", "relay"])
async def test_only_a_removal_replaces_a_removal_in_any_order(redis, fact):
    final, store = entry(fact, 5), DirectoryStore(redis)
    values = '{"type":"later"}', final.value.replace(key_of(1).hex(), "")
    others = [Entry.make(NETWORK, fact.place, Version(epoch, 9), value) for epoch, value in enumerate(values, 1)]
    for order in permutations([entry(fact, 4), final, *others]):
        assert shown(Directory(order)) == shown(Directory([final]))
        for batches in ([order], [[one] for one in order]):
            await redis.flushall()
            for batch in batches:
                assert bool(await store.not_held(batch)) == bool(await store.merge(batch))
            assert (await store.get([fact.place]), await store.digests()) == ([final], {COMMON: final.checksum})
            assert (await store.position()).latest == final.version
    at_site = StoredDirectory(MemoryPinTable(), NETWORK.account)
    at_site.note([final, *others])
    await at_site.save()
    assert (await at_site.read(COMMON))[0] == [final]


async def test_concurrent_writers_do_not_give_one_name_twice(redis):
    writer = DirectoryWriter(store := DirectoryStore(redis), ACME, key_of(1))
    await writer.promote()

    def claim(twin):
        async def plan():
            return [] if await store.holder("porto") else [Site(twin, key_of(twin), "porto")]

        return writer.change(plan)

    assert sum(map(len, await asyncio.gather(*map(claim, TWINS)))) == 1


async def test_only_the_primary_writes_until_another_relay_is_promoted(redis):
    first, second = (DirectoryWriter(DirectoryStore(redis), ACME, key_of(number)) for number in (1, 2))
    await first.promote()
    await first.add(Relay(key_of(1), "wss://first.example.org"))
    with pytest.raises(NotPrimary, match=r"first\.example\.org"):
        await second.add(Site(7, key_of(7)))
    await second.promote()
    assert [one.version.epoch for one in await second.add(Site(7, key_of(7)))] == [2]
    with pytest.raises(NotPrimary):
        await first.add(Site(8, key_of(8)))
    await first.store.merge([entry(Site(9, key_of(9)), epoch=3)])
    with pytest.raises(NotPrimary):
        await second.add(Site(8, key_of(8)))
    with pytest.raises(NotPrimary, match="without the key"):
        await DirectoryWriter(first.store, NetworkIdentity("acme", ACME.key), key_of(3)).promote()


async def test_the_first_network_of_a_redis_stays(redis):
    assert await read_network(redis) is None
    assert await keep_network(redis, ACME) == await keep_network(redis, NetworkIdentity("other", key_of(1))) == ACME
    assert repr(NETWORK_SEED) not in repr(ACME)

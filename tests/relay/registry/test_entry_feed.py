"""Directory entries on the change feed: none is skipped, and what a poll and a change cost."""

import asyncio
import random
from itertools import count

import orjson
import pytest

from relay.directory import store as store_module
from relay.directory.store import DirectoryStore
from relay.registry import entry_feed, feed
from relay.registry.entry_feed import EntryFeed
from relay.registry.feed import ChangeFeed
from relay.registry.store import RegistryStore
from relay.store import keys
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import Membership, Removal, Site
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.store.library import open_redis
from tests.relay.registry.test_feed import Bench
from tests.support.directory import TWINS, entry, key_of, random_fact
from tests.support.hosted_registry import Listener
from tests.support.waiting import until


class NetworkBench(Bench):
    def __init__(self, redis):
        super().__init__(redis)
        self.directory, self.sequence = DirectoryStore(redis, self.store.stir), count(1)
        self.feed = ChangeFeed(self.store, entries=EntryFeed(self.directory, 5000))

    async def add(self, *facts):
        await self.directory.merge([entry(fact, next(self.sequence)) for fact in facts])

    def follow(self, after, *channels, wait_s=60):
        return self.feed.poll(after, 100, routine=False, wait_s=wait_s, is_gone=lambda: False, channels=channels)


@pytest.fixture
async def b(store_of_worker):
    async with open_redis(store_of_worker) as redis:
        await redis.flushall()
        bench = NetworkBench(redis)
        await bench.write(1)
        listener = Listener(bench.store)
        await until(lambda: bench.store.watched)
        yield bench
        await bench.feed.close()
        await listener.stop()


@pytest.mark.ci_rows("2")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
async def test_a_page_never_ends_beyond_an_entry_or_record_that_it_omits(b, seed, monkeypatch):
    """A client moves between processes with small pages and little memory, while changes fall between their reads."""
    rng = random.Random(seed)
    for module, name, value in ((feed, "RECENT_MAX", 4), (feed, "_PAGE", 2), (feed, "ENTRIES_MAX", 3)):
        monkeypatch.setattr(module, name, value)
    monkeypatch.setattr(entry_feed, "ENTRIES_MAX", 3)
    monkeypatch.setattr(store_module, "PAGE_BYTES_MAX", 1000)
    channels = ["*"] if seed % 2 else ["all", "@shops", "#1"]

    def is_followed(one):
        return channels == ["*"] or one.place.channel in channels or one.place.key == "1"

    for twin in TWINS[1:]:
        await b.write(twin)
    is_busy = True

    async def change(times):
        for _ in range(times):
            if isinstance(fact := random_fact(rng), Removal):  # of a twin that writes no records
                fact = fact._replace(twin_id=fact.twin_id + 100)
            await (b.write(rng.choice(TWINS)) if rng.random() < 0.3 else b.add(fact))

    def disturbed(read):
        async def reading(*arguments, **options):
            found = await read(*arguments, **options)
            await change(is_busy * rng.choice((0, 0, 0, 1, 2)))
            return found

        return reading

    processes = []
    for size in (4, 12):
        records, directory = RegistryStore(b.redis), DirectoryStore(b.redis)
        records.changes, directory._listed = disturbed(records.changes), disturbed(directory._listed)
        processes.append(ChangeFeed(records, entries=EntryFeed(directory, size)))
    after, copy, versions, full = 0, Directory(), {}, 0
    for step in count():
        is_busy = step < 60
        await change(is_busy * rng.choice((0, 0, 1, 2, 3, 9)))
        options = {"routine": True, "wait_s": 0, "is_gone": lambda: False, "channels": channels}
        page = await rng.choice(processes).poll(after, 2, **options)
        assert page.next >= after and len(page.entries) <= 3 and sum(map(len, page.entries)) <= 1000
        assert len(set(page.entries)) == len(page.entries)
        after, full = page.next, full + page.more
        for one in (Entry.from_json(orjson.loads(text)) for text in page.entries):
            assert is_followed(one)
            copy.merge(one)
        versions |= {one.twin.id: one.twin.version for one in page.twins}
        for number, one in (await b.directory.page("*", 0)).numbered:
            if number <= after and is_followed(one):
                assert copy.get(one.place) == one
        for twin in map(int, await b.redis.zrangebyscore(keys.REGISTRY_CHANGES, 0, after)):
            assert versions[twin] == b.versions[twin]
        if not (is_busy or page.more):
            break
    assert after == int(await b.redis.get(keys.REGISTRY_LAST_CHANGE)) and full > 5


async def test_an_entry_wakes_only_the_polls_of_its_channel_and_they_cost_no_command(b):
    after = (await b.poll(None)).next
    others = [asyncio.create_task(b.follow(after, "all", "@shops-north")) for _ in range(100)]
    shops = [asyncio.create_task(b.follow(after, "all", "@shops")) for _ in range(100)]
    await until(lambda: b.feed.waiting == 200)
    waiting = list(b.feed._essential.waiting)
    await b.add(Site(7, key_of(7)))
    await b.commands()
    await b.add(Membership(7, "shops"))
    assert {len(page.entries) for page in await asyncio.gather(*shops)} == {1}
    assert await b.commands() <= 50  # with those of the write
    assert sum(one.is_set() for one in waiting) == 100
    await b.add(Removal(7, (key_of(7),)))
    assert {len(page.entries) for page in await asyncio.gather(*others)} == {1}
    assert not b.feed._entries._waiting


@pytest.mark.release
async def test_a_change_costs_the_same_in_a_network_of_any_size(b):
    async def cost(twin):
        """Return the Redis commands and bytes for a join, a group change and a removal, and the bytes of the polls."""
        after, sent = (await b.poll(None)).next, 0
        await b.commands()
        before = (await b.redis.info("stats"))["total_net_output_bytes"]
        for fact in (Site(twin, key_of(7)), Membership(twin, "shops"), Removal(twin, (key_of(7),))):
            await b.add(fact)
            page = await b.follow(after, "*")
            after, sent = page.next, sent + sum(map(len, page.entries))
        return (await b.redis.info("stats"))["total_net_output_bytes"] - before, await b.commands(), sent

    small = await cost(10_001)
    for start in range(1, 1000, 100):
        ids = range(start, start + 100)
        await b.add(*(Site(one, key_of(1)) for one in ids), *(Membership(one, "shops") for one in ids))
        await b.add(*(Removal(one, (key_of(1),)) for one in ids[:20]))
    large = await cost(10_002)
    assert all(0 < many <= 1.3 * few for few, many in zip(small, large, strict=True)), (small, large)

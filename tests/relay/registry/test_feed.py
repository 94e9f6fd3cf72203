"""The change feed in memory: what a poll costs, and which changes a gateway receives."""

import asyncio
import random
import time
from contextlib import asynccontextmanager

import pytest
from aiohttp import ClientSession, TCPConnector, web

from relay.limits.client_address import LOOPBACK
from relay.registry import feed as feed_module
from relay.registry.api import add_registry_routes
from relay.registry.feed import ChangeFeed
from relay.registry.reads import WAITING_MAX
from relay.registry.store import RegistryStore
from relay.store import keys
from rmb_peer.endpoint.sealing.own_prekeys import OwnPrekeys
from rmb_peer.protocol.address import Address
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.store.library import open_redis
from tests.support.hosted_registry import Listener, record, serve, signer
from tests.support.waiting import NEVER_S, until


class Bench:
    def __init__(self, redis):
        self.redis, self.store = redis, RegistryStore(redis, watch_poll_s=600)
        self.feed = ChangeFeed(self.store)
        self.versions = {}
        self.from_s = int(time.time()) - 10_000

    async def write(self, twin):
        await self.store.claim(signer(str(twin)).account)
        self.versions[twin] = self.versions.get(twin, 0) + 1
        await self.store.store(record(str(twin), twin, self.versions[twin]))

    async def renew(self, twin):
        own = OwnPrekeys(Address(twin), signer(str(twin)), 1, random.randbytes)
        self.from_s += 1
        own.renew(self.from_s)
        await self.store.store_prekey(twin, own.signed)

    def poll(self, after, *, routine=False, wait_s=0, limit=500, is_gone=lambda: False, feed=None):
        return (feed or self.feed).poll(after, limit, routine=routine, wait_s=wait_s, is_gone=is_gone)

    async def commands(self):
        """Return the number of Redis commands since the last call."""
        stats = await self.redis.info("commandstats")
        await self.redis.config_resetstat()
        return sum(
            one["calls"]
            for name, one in stats.items()
            if not name.startswith(("cmdstat_con", "cmdstat_cl", "cmdstat_hello", "cmdstat_info"))
        )

    @asynccontextmanager
    async def served(self, **options):
        app = web.Application()
        add_registry_routes(app, self.store, audience_names=(), uncounted=LOOPBACK, **options)
        self.feed = app.on_shutdown[-1].__self__._feed
        async with serve(app) as url:
            yield url


@pytest.fixture
async def b(store_of_worker):
    async with open_redis(store_of_worker) as redis:
        await redis.flushall()
        bench = Bench(redis)
        await bench.write(1)
        listener = Listener(bench.store)
        await until(lambda: bench.store.watched)
        yield bench
        await bench.feed.close()
        await listener.stop()


@pytest.mark.parametrize("polls", [10, 2000])
async def test_polls_cost_no_command_and_a_change_costs_the_same_for_any_number(b, polls):
    after = (await b.poll(None)).next
    await b.redis.ping()
    await b.commands()
    held = [asyncio.create_task(b.poll(after, routine=n % 2, wait_s=60)) for n in range(polls)]
    await until(lambda: b.feed.waiting == polls)
    assert await b.commands() <= 4  # a read of `watch`
    assert not any([(await b.poll(after)).records for _ in range(polls)])
    assert await b.commands() == 0
    await b.write(1)
    assert {len(changes.records) for changes in await asyncio.gather(*held)} == {1}
    assert await b.commands() <= 35  # with those of the write


@pytest.mark.ci_rows("4")
@pytest.mark.slow
@pytest.mark.parametrize("twins", [4, 40])
async def test_daily_prekeys_reach_only_those_that_want_them(b, twins):
    after = (await b.poll(None)).next
    for twin in range(2, twins + 1):
        await b.write(twin)
    assert not (await b.poll(after)).records
    for twin in range(1, twins + 1):
        if twin % 2:
            await b.write(twin)
        await b.renew(twin)
    changes = await b.poll(after)
    assert [one.twin.id for one in changes.twins if one.twin.prekey] == list(range(1, twins + 1, 2))
    held = asyncio.create_task(b.poll(changes.next, wait_s=60))
    for twin in range(1, twins + 1):
        await b.renew(twin)
    assert len((await b.poll(changes.next, routine=True)).records) == twins
    assert not held.done()
    await b.write(2)
    assert [one.twin.id for one in (await held).twins] == [2]


@pytest.mark.ci_rows("1")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_no_new_version_is_missed(b, seed, monkeypatch):
    """A client moves between processes that read at other times, with small pages and little memory."""
    monkeypatch.setattr(feed_module, "RECENT_MAX", 4)
    monkeypatch.setattr(feed_module, "_PAGE", 2)
    rng, feeds = random.Random(seed), [b.feed, ChangeFeed(RegistryStore(b.redis))]
    for twin in range(2, 7):
        await b.write(twin)
    after, full, known = (await b.poll(None)).next, False, {}
    for _ in range(120):
        await rng.choice([b.write, b.renew, b.renew])(rng.randint(1, 6))
        if rng.random() < 0.05:
            await b.redis.delete(keys.PREKEY_MARKS)  # as if an older release had written
        if rng.random() < 0.3:
            await b.poll(None, feed=rng.choice(feeds))
        if rng.random() < 0.4:
            changes = await b.poll(after, routine=full, limit=2, feed=rng.choice(feeds))
            after, full = changes.next, len(changes.records) == 2
            known |= {one.twin.id: (one.twin.version, bool(one.twin.prekey)) for one in changes.twins}
            if not full:
                stored = [one.twin for one in await b.store.page(0, 10)]
                expected = {one.id: (one.version, bool(one.prekey)) for one in stored if one.version > 1}
                assert expected.items() <= known.items()


async def test_held_polls_learn_of_a_reset_and_of_a_failure(b):
    before = await b.poll(None)
    held = asyncio.create_task(b.poll(before.next, wait_s=60))
    await until(lambda: b.feed.waiting == 1)
    await b.redis.delete(keys.REGISTRY_FEED)
    b.store.stir()
    assert (await held).feed != before.feed
    held = asyncio.create_task(b.poll(before.next, wait_s=60))
    await until(lambda: b.feed.waiting == 1)
    await b.redis.set(keys.REGISTRY_CHANGES, "another type")
    b.store.stir()
    with pytest.raises(RegistryUnavailable):
        await held


@pytest.mark.release
async def test_many_polls_are_held_until_their_connections_close(b, monkeypatch):
    monkeypatch.setattr(feed_module, "SWEEP_S", 0.05)
    monkeypatch.setattr("relay.registry.reads.WAIT_S_MAX", NEVER_S)
    count = WAITING_MAX + 1
    async with b.served(waiting_max=10**6) as url, ClientSession(connector=TCPConnector(limit=0)) as session:
        held = []
        for total in range(91, count + 91, 91):
            held += [
                asyncio.ensure_future(session.get(f"{url}/registry/v1/changes?after=1&wait={NEVER_S}"))
                for _ in range(91)
            ]
            await until(lambda total=total: b.feed.waiting == total)
        await end_tasks(held)
        await until(lambda: b.feed.waiting == 0)


async def test_a_gateway_negotiates_it_and_an_older_one_gets_everything(b):
    async with b.served() as url:
        clients = [RelayHostedRegistry(url, poll_s=1e-6, held_back_s=50, routine=routine) for routine in (False, True)]
        new, old = map(Listener, clients)
        await until(lambda: b.feed.waiting == 2)
        await b.renew(1)
        await until(lambda: bool(old.heard))
        await b.write(1)
        await until(lambda: len(old.heard) == 2 and bool(new.heard))
        assert [twin.version for twin in new.heard] == [2]
        for listener, client in zip((new, old), clients, strict=True):
            await listener.stop()
            await client.close()

"""The removal of expired requests from the services' lists, on a real Redis and with a clock that the test sets."""

from types import SimpleNamespace

import pytest

from rmb_peer.durable.keys import OWED_PREFIX
from rmb_peer.protocol.address import Address
from rmb_peer.queues import keys
from rmb_peer.queues.journal import Journal
from rmb_peer.queues.messages import incoming_request
from rmb_peer.queues.overdue_search import OverdueSearch
from rmb_peer.queues.retrying_store import RetryingStore
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.library import open_redis

LIST, LEASE = "msgbus.work", keys.lease_list("w", "1", "work")


@pytest.fixture
async def site(store_of_worker):
    site = SimpleNamespace(redis=open_redis(store_of_worker), refunds=[], journal=Journal(), now_s=1000)
    await site.redis.flushall()
    client = StoreClient(StoreAddress.of(site.redis))
    site.store = RetryingStore(client)
    site.search = OverdueSearch(site.store, lambda *one: site.refunds.append(one), site.journal, lambda: site.now_s)
    yield site
    await client.close()
    await site.redis.aclose()


def entry(uid, life_s, **fields):
    usual = {"command": "work", "payload": b'{"a":1,"now":1}', "tags": ',"now":1', "schema": None, "timestamp_s": 1000}
    return incoming_request(uid=uid, source=Address(7), expiration_s=life_s, **usual | fields)


async def left_at(site, now_s):
    site.now_s = now_s
    await site.search.sweep()
    return (await site.redis.lrange(LIST, 0, -1))[::-1]


async def test_each_request_of_an_earlier_run_is_removed_at_its_time_and_counted(site):
    entries = [entry(f"{n:03}", (60, 5, 30)[n % 3]) for n in range(300)]
    await site.redis.lpush(LIST, *entries)
    await site.search.remove_everywhere(None)
    assert await left_at(site, 1004) == entries
    assert await left_at(site, 1005) == [one for n, one in enumerate(entries) if n % 3 != 1]
    assert site.refunds == [(LIST, 7, len(entries[1]))] * 100
    assert await left_at(site, 1030) == entries[::3]
    assert site.journal.counts == {"overdue": 200}


async def test_a_sender_whose_clock_is_ahead_gets_no_more_time(site):
    await site.redis.lpush(LIST, entry("a", 5, timestamp_s=1500, received_s=1000))
    await site.search.remove_everywhere(None)
    assert await left_at(site, 1004)
    assert not await left_at(site, 1005)


async def test_a_leased_request_is_removed_only_if_it_has_returned(site):
    await site.redis.sadd(keys.LEASES, LEASE)
    await site.redis.lpush(LEASE, running := entry("running", 1), entry("returns", 5))
    await site.search.remove_everywhere(None)
    await site.redis.lmove(LEASE, LIST)
    assert not await left_at(site, 1005)
    assert await site.redis.lrange(LEASE, 0, -1) == [running]


async def test_other_entries_stay(site):
    await site.redis.hset(OWED_PREFIX + "7 durable", "request", "")
    await site.redis.hset(keys.EARLIER, "until_ms", 900_000)
    kept = [
        b"not JSON",
        entry("durable", 5),
        entry("retried-dead-letter", 5, one_way=True, source_name="shop"),
        entry("moved-by-a-program", 5, command="other"),
        entry("of-0.1.0", 5, timestamp_s=800),
    ]
    await site.redis.lpush(LIST, entry("plain", 5), *kept)
    site.search.expect("work", 1005)
    assert await left_at(site, 2000) == kept

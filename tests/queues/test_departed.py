"""The requests of departed sites in a real Redis."""

import json
import time

import pytest

from rmb_peer.protocol.address import Address
from rmb_peer.queues import keys
from rmb_peer.queues.codec.messages import incoming_request
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.dead.departed import DepartedRequests
from rmb_peer.queues.dead.withheld import WithheldLetters
from rmb_peer.queues.leasing.leases import LeaseList
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.library import open_redis
from tests.queues.test_cancel_search import LIST, entry
from tests.support.processes import run_peer


@pytest.fixture
async def site(store_of_worker):
    redis = open_redis(store_of_worker)
    await redis.flushall()
    client = StoreClient(StoreAddress.of(redis))
    requests = DepartedRequests(RetryingStore(client), lambda *moved: None)
    await requests.store({7: "was removed", 8: "is not shared"})
    await requests.store({7: "was removed"})
    yield redis, requests
    await client.close()
    await redis.aclose()


async def test_only_their_requests_are_moved_from_every_place_even_if_redis_is_full(site):
    redis, requests = site
    waiting = [entry('a","src":"8'), entry("x" * 2000), entry("b", "7:session"), entry("durable")]
    others = [entry("c", "8"), entry('d","src":"7', "77"), b"junk", b'{"ver":1,"ref":"r","dat":"","src":"7","shm":""}']
    await redis.lpush(LIST, *waiting, *others)
    await redis.hset("rmb:durable:owed:7 durable", "request", "")
    await redis.lpush(lease := LeaseList("w", "0", "work").list_name, entry("leased"), entry("e", "8"))
    await redis.zadd(keys.LATER, {b"1:4:work" + entry("pauses"): 1, b"junk": 2})
    limit = (await redis.config_get("maxmemory"))["maxmemory"]
    await redis.config_set("maxmemory", 1)
    try:
        assert await requests.move() == 6
    finally:
        await redis.config_set("maxmemory", limit)
    assert await redis.lrange(LIST, 0, -1) == others[::-1]
    assert (await redis.llen(lease), await redis.zcard(keys.LATER)) == (1, 1)
    letters = [fields for _, fields in await redis.xrange(keys.DEAD)]
    assert {one[b"list"] for one in letters} == {LIST.encode()}
    assert {one[b"raw"] for one in letters if one[b"reason"] == b"was removed"} == set(waiting)
    assert {one[b"uid"] for one in letters if b"may have run" in one[b"reason"]} == {b"leased", b"pauses"}
    assert [one[b"uid"] for one in letters if one[b"group"] == b"durable"] == [b"durable"]


@pytest.mark.slow
async def test_a_retry_needs_a_flag_and_keeps_the_order(site, store_of_worker):
    redis, requests = site
    await redis.lpush(LIST, *(entry(f'"{number}') for number in range(300)))
    assert await requests.move() == 300
    refused = await run_peer(*(retry := ("dead", "retry", "--all", "--redis", store_of_worker)))
    assert refused.code == 1 and "--any-sender" in refused.err and not await redis.exists(LIST)
    assert (await run_peer(*retry, "--any-sender")).code == 0
    assert [json.loads(one)["ref"] for one in await redis.rpop(LIST, 300)] == [f'"{number}' for number in range(300)]


async def test_a_scheduled_message_counts_as_untaken_and_returns_to_its_time(site):
    redis, requests = site
    await requests.store({7: "was removed"}, {7: "note"})
    due_s = int(time.time()) + 3000
    fields = {"payload": b"", "tags": None, "schema": None, "sealed": False, "one_way": True, "not_before_s": due_s}
    raw = incoming_request(uid="u", source=Address(7), command="work", expiration_s=60, timestamp_s=due_s, **fields)
    await redis.zadd(keys.LATER, {b"00000000000000001:4:work" + raw: due_s})
    await redis.hset("rmb:durable:owed:7 u", "request", "")
    assert await requests.move() == 1
    ((_, stored),) = await redis.xrange(keys.DEAD)
    assert (stored[b"reason"], stored[b"sender"]) == (b"was removed", b"note")
    (letter,) = await (letters := WithheldLetters(requests._store)).read()
    assert await letters.requeue(letter, "")
    assert (await redis.zcount(keys.LATER, due_s, due_s), await redis.exists(LIST)) == (1, 0)

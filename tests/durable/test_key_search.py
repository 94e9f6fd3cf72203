"""The index of the keys in a sender's queues, on the real scripts."""

import pytest

from rmb_peer.durable import keys
from rmb_peer.durable.ending.key_search import QueuedKeys
from rmb_peer.queues.database.rollbacks import Rollbacks
from tests.durable.test_keys import sites as sites
from tests.support.stepped_sites import HUB

QUEUE = f"{keys.QUEUE_PREFIX}{HUB}"


async def uids(index, key):
    return [one.uid for one in await index.messages([str(HUB)], key.encode())]


async def test_a_later_search_reads_only_the_new_messages(sites):
    shop, _ = sites
    keys_read = []

    async def call(*words):
        reply = await shop.local.queue.call(*words)
        keys_read.extend(reply[2::2] if words[0] == "EVAL" else ())
        return reply

    index = QueuedKeys(call, Rollbacks(shop.store))
    first = await shop.send("job", "a")
    await shop.send("job")
    assert await uids(index, "b") == []
    later = [await shop.send("job", key) for key in "ba"]
    assert (await uids(index, "a"), await uids(index, "b")) == ([first, later[1]], later[:1])
    assert keys_read == [b"a", b"b", b"a"]


async def test_a_message_is_found_that_has_the_order_of_one_that_redis_has_lost(sites):
    shop, _ = sites
    index = QueuedKeys(shop.local.queue.call, Rollbacks(shop.store))
    for key in "ab":
        await shop.send("job", key)
    assert await uids(index, "c") == []
    await shop.redis.zpopmax(QUEUE)
    await shop.redis.hincrby(keys.TOTALS, "order", -1)
    uid = await shop.send("job", "c")
    assert await uids(index, "c") == [uid]


async def test_a_key_is_found_at_any_offset(sites):
    shop, _ = sites
    sent = [await shop.send("J" * size, "k" * 20) for size in (*range(420, 500, 3), 16_384)]
    assert await uids(QueuedKeys(shop.local.queue.call, Rollbacks(shop.store)), "k" * 20) == sent


@pytest.mark.parametrize("record", [b"", b"\xff" * 600, b"\n\xff\xff\x7f\x22\xff\x7f", b"\n\x7fJ\x70k"])
async def test_a_damaged_record_does_not_stop_the_search(sites, record):
    shop, _ = sites
    _, uid = [await shop.send("job", "k") for _ in range(2)]
    (damaged,) = await shop.redis.zrange(QUEUE, 0, 0)
    await shop.redis.set(keys.MESSAGE_PREFIX + damaged.decode(), record)
    assert await uids(QueuedKeys(shop.local.queue.call, Rollbacks(shop.store)), "k") == [uid]


async def test_a_message_that_a_restored_redis_has_again_is_found(sites):
    shop, _ = sites
    index = QueuedKeys(shop.local.queue.call, rollbacks := Rollbacks(shop.store))
    uid, _ = [await shop.send("job", key) for key in "ab"]
    left = await shop.redis.zpopmin(QUEUE)
    assert await uids(index, "a") == []
    await shop.redis.zadd(QUEUE, dict(left))
    await rollbacks.compare_progress(1)
    assert await uids(index, "a") == [uid]

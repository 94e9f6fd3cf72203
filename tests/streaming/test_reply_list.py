"""What a stream may delete from its reply list, or let expire, on a real Redis."""

from types import SimpleNamespace

import pytest

from rmb_peer.queues import keys
from rmb_peer.queues.base import PendingRequest
from rmb_peer.queues.codec.messages import incoming_response, local_error
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.lists.unread import UNREAD_S, UnreadResponses
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.streaming.store import StreamStore
from tests.support.services import emptied


def response(reference, **fields):
    usual = {"payload": b"data", "source": "7", "schema": None, "timestamp_s": 1, "error": None}
    return incoming_response(reference=reference, **usual | fields)


@pytest.fixture
async def redis(store_of_worker):
    async with emptied(store_of_worker) as redis:
        await redis.zadd(keys.DEADLINES, {"uid": 0})
        yield redis


@pytest.fixture
async def push(redis):
    store, request = StreamStore(StoreAddress.of(redis)), PendingRequest("uid", "mine", "ret", 0, (7,), stream=True)
    yield lambda first, mode, value: store.push(request, SimpleNamespace(first=first, total_bytes=0), [value], 0, mode)
    await store.close()


@pytest.mark.parametrize("reference", ["mine", None, 'a","dat":"%'])
async def test_an_error_replaces_only_the_parts_of_its_stream(redis, push, reference):
    others = [response("other"), response(reference), response("other", part=0, more=True)]
    for number, other in enumerate(others):
        await push(number, "more", response(reference, part=number, more=True))
        await redis.lpush("ret", other)
    await push(3, "replace", error := local_error(reference, 408, "not read"))
    assert (await redis.lrange("ret", 0, -1))[::-1] == [*others, error]
    assert await redis.ttl("ret") == -1


async def test_an_earlier_response_does_not_expire_with_a_stream(redis, push):
    await redis.lpush("ret", response("other"))
    for _ in range(2):  # a lost connection repeats the push
        await push(0, "last", response("mine", part=0))
        assert await redis.ttl("ret") == -1


async def test_a_stream_does_not_expire_with_an_earlier_error(redis, push):
    await redis.lpush("ret", local_error("earlier", 504, "timeout"))
    await redis.expire("ret", 600)
    await push(0, "more", response("mine", part=0, more=True))
    assert await redis.ttl("ret") == -1


async def test_unread_parts_are_reported_until_they_expire(redis, push):
    await push(0, "more", response("mine", part=0, more=True))
    await push(1, "last", response("mine", part=1))
    client, clock = StoreClient(StoreAddress.of(redis)), SimpleNamespace(now_s=0)
    unread = UnreadResponses(RetryingStore(client), 1, lambda: clock.now_s)
    for _ in range(3):
        await unread.scan()
        clock.now_s += UNREAD_S
    await client.close()
    assert unread.status() == {"responses": 2, "lists": 1, "deleted": 0}
    assert await redis.ttl("ret") > 0

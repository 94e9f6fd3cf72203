"""Tasks that share a topic publish without waiting for each other, and each gets its own result."""

import asyncio

import pytest

from rmb_peer.queues import keys
from rmb_peer.sdk import Client, GatewayError, NoAnswer, StoreUnavailable, topics
from rmb_peer.sdk.topic_receipts import IN_FLIGHT_BYTES_MAX, IN_FLIGHT_MAX
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.support.publications import confirm, take_publications


@pytest.fixture
async def topic(redis, redis_url):
    made = Client(redis_url).topic("news")
    yield made
    await made.close()


def saying(topic, values):
    return [asyncio.create_task(topic.say(value)) for value in values]


async def test_each_caller_gets_its_own_result(redis, topic):
    cancelled, rejected, accepted, closed = saying(topic, [b"a", b"b", b"c", b"d"])
    taken = await take_publications(redis, 4)
    cancelled.cancel()
    await asyncio.wait([cancelled])
    await confirm(redis, [taken[0], taken[2]])
    assert await accepted == 2
    await confirm(redis, [taken[1]], error={"code": 400, "message": "no"})
    with pytest.raises(GatewayError):
        await rejected
    await topic.close()
    with pytest.raises(StoreUnavailable):
        await closed


@pytest.mark.slow
@pytest.mark.parametrize(("value", "fitting"), [(b"x", IN_FLIGHT_MAX), (bytes(IN_FLIGHT_BYTES_MAX // 3), 2)], ids="ab")
async def test_what_is_in_flight_is_limited(redis, topic, value, fitting):
    tasks = saying(topic, [value] * (fitting + 1))
    taken = await take_publications(redis, fitting)
    assert await redis.brpop([keys.PUBLICATIONS], 0.05) is None
    await confirm(redis, taken)
    await confirm(redis, await take_publications(redis, 1), fitting + 1)
    assert await asyncio.gather(*tasks) == list(range(1, fitting + 2))


@pytest.mark.slow
async def test_calls_keep_their_order_and_a_long_one_stays_together(redis, topic):
    values = [b"%d" % number for number in range(IN_FLIGHT_MAX + 10)]
    tasks = [*saying(topic, values[:3]), asyncio.create_task(topic.say_all(values[3:-3])), *saying(topic, values[-3:])]
    for number, value in enumerate(values, 1):
        taken = await take_publications(redis, 1)
        assert taken[0].data == value
        await confirm(redis, taken, number)
    assert (await asyncio.gather(*tasks))[3] == list(range(4, len(values) - 2))


async def test_a_lost_receipt_times_out_while_others_arrive(redis, topic, monkeypatch):
    monkeypatch.setattr(topics, "BEGIN_S", 0.5)
    (lost,) = saying(topic, [b"a"])
    (taken,) = await take_publications(redis, 1)
    while not lost.done():
        await confirm(redis, [taken._replace(reference="another")])
    with pytest.raises(NoAnswer):
        await lost

"""With `wait_for_gateway`, a client waits for Redis within each timeout, and sends nothing twice."""

import asyncio
import json
from contextlib import AsyncExitStack

import pytest

from rmb_peer.queues import keys
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.sdk import Client, StoreUnavailable, SyncClient, topics
from rmb_peer.sdk.gateway_wait import WaitingClient
from rmb_peer.sdk.pushing import GatewayClock
from tests.support.proxy import Proxy
from tests.support.waiting import NEVER_S, PATIENCE_S, until

LISTS = dict.fromkeys(("call", "send", "stream", "commands", "peers", "members"), keys.LOCAL_REQUESTS)
LISTS |= {"cancel": keys.CANCELLATIONS, "order": keys.ORDERED, "say": keys.PUBLICATIONS, "listen": keys.SUBSCRIPTIONS}


@pytest.fixture
async def line(redis_url):
    async with Proxy(int(redis_url.rpartition(":")[2])) as line:
        yield line


@pytest.fixture
def failures(monkeypatch):
    seen, is_transient = [], WaitingClient.is_transient
    monkeypatch.setattr(WaitingClient, "is_transient", lambda *given: seen.append(given) or is_transient(*given))
    return seen


async def use(url, method, timeout_s):
    async with Client(url, wait_for_gateway=True) as client, client.order("g") as order, AsyncExitStack() as stack:
        topic = client.topic("news")
        stack.push_async_callback(topic.close)
        await {
            "call": lambda: client.call(7, "x", timeout_s=timeout_s),
            "send": lambda: client.send(7, "x", timeout_s=timeout_s),
            "stream": lambda: anext(client.stream(7, "x", timeout_s=timeout_s)),
            "commands": lambda: client.commands(7, timeout_s=timeout_s),
            "peers": client.peers,
            "members": lambda: client.members("shops"),
            "cancel": lambda: client.cancel("a", timeout_s=timeout_s),
            "order": lambda: order.send(1, timeout_s=timeout_s),
            "say": lambda: topic.say(1),
            "listen": topic.__aenter__,
        }[method]()


@pytest.mark.parametrize("method", LISTS)
async def test_a_request_is_sent_when_redis_returns(line, redis, failures, method):
    await redis.hset(keys.STATUS, "twin", 7)
    line.cut()
    task = asyncio.create_task(use(line.url, method, NEVER_S))
    await until(lambda: failures)
    line.down = False
    assert await until(lambda: redis.llen(LISTS[method])) == 1
    await end_tasks([task])


@pytest.mark.parametrize("method", sorted(LISTS.keys() - {"peers", "members"}))
async def test_the_timeout_ends_the_wait(line, method, monkeypatch):
    monkeypatch.setattr(topics, "BEGIN_S", 0.02)
    line.cut()
    with pytest.raises(StoreUnavailable, match="at the timeout") as raised:
        await use(line.url, method, 0.02)
    assert raised.value.not_sent


def test_a_blocking_client_waits_too(tmp_path):
    with (
        SyncClient(f"unix://{tmp_path}/s", wait_for_gateway=True) as client,
        pytest.raises(StoreUnavailable, match="at the timeout"),
    ):
        client.call(7, "x", timeout_s=0.02)


async def test_waiting_calls_keep_their_order_and_their_deadline(line, redis, failures):
    line.cut()
    async with Client(line.url, wait_for_gateway=True) as client:
        tasks = [asyncio.create_task(client.call(7, f"c{at}", timeout_s=600)) for at in range(20)]
        await until(lambda: failures)
        line.down = False
        tasks.append(asyncio.create_task(client.call(7, "c20", timeout_s=600)))
        await until(lambda: redis.lindex(keys.LOCAL_REQUESTS, 20))
        sent = [json.loads(raw) for raw in reversed(await redis.lrange(keys.LOCAL_REQUESTS, 0, -1))]
        await end_tasks(tasks)
    assert [one["cmd"] for one in sent] == [f"c{at}" for at in range(21)]
    assert sent[0]["exp"] < 601
    assert not await redis.exists(keys.LOCAL_REQUESTS)


async def test_only_a_request_that_was_not_sent_is_tried_again(line, redis, monkeypatch):
    """The first attempt loses the reply with the time, and the second loses the reply to its push."""
    now_s = GatewayClock.now_s

    async def lose_a_reply(clock, connection, **options):
        line.lose_replies = 1
        return 0 if line.losses else await now_s(clock, connection, **options)

    monkeypatch.setattr(GatewayClock, "now_s", lose_a_reply)
    with pytest.raises(StoreUnavailable, match="may have been sent"):
        await use(line.url, "stream", PATIENCE_S)
    assert line.losses == 2


async def test_a_wrong_login_fails_at_once(redis_url):
    with pytest.raises(StoreUnavailable, match="password"):
        await asyncio.wait_for(use(redis_url.replace("//", "//nobody:wrong@"), "call", NEVER_S), PATIENCE_S)


async def test_closing_ends_the_wait(line, failures):
    line.cut()
    async with Client(line.url, wait_for_gateway=True) as client:
        task = asyncio.create_task(client.call(7, "x", timeout_s=NEVER_S))
        await until(lambda: failures)
    with pytest.raises(StoreUnavailable, match=r"closed.*not sent"):
        await asyncio.wait_for(task, PATIENCE_S)

"""Problems come and go with the outages of sites, relays and Redis."""

import asyncio
import json

import pytest

from rmb_peer.queues import keys
from tests.gateway.stories.steps import (
    WEEK_S,
    acknowledge,
    call,
    comes,
    comes_in_gauge,
    healthy,
    restart,
    serve,
    sites,
)
from tests.support.offers import offered
from tests.support.px_members import cluster_files, member
from tests.support.services import put_back, snapshot
from tests.support.stepped.stories import clock, story

pytestmark = pytest.mark.slow


@pytest.mark.release
@story
async def test_a_site_and_then_the_relay_are_down(network):
    hq, shop = await sites(network, "hq", "shop")
    await call(hq, "shop", shop)
    await shop.stop()
    await comes(shop, "gateway_not_running", everywhere=False)
    await hq.send("shop", "order", keep=900, one_way=True)
    assert "shop" in (await comes(hq, "durable_stuck")).cause
    await shop.start()
    await serve(shop, "order")
    await healthy(hq, shop)

    await network.primary.stop()
    await hq.send("shop", "price", exp=1500)
    await comes(hq, "outbox_stuck")
    await comes(hq, "relay_disconnected")
    await comes(hq, "registry_unavailable")
    clock().leap(600)
    await comes(hq, "directory_overdue")
    await network.primary.start()
    await serve(shop, "price")
    await healthy(hq, shop)

    await hq.stop()
    await shop.stop()
    await shop.redis.flushall()
    await network.primary.stop()
    starting = asyncio.create_task(shop.start())
    await comes(shop, "gateway_starting")
    await network.primary.start()
    await starting
    await healthy(shop)


@story
async def test_durable_messages_wait_at_their_sender_while_the_receivers_redis_may_evict_them(network):
    hq, shop = await sites(network, "hq", "shop")
    await shop.redis.config_set("maxmemory", "1gb", "maxmemory-policy", "allkeys-lru")
    assert "allkeys-lru" in (await comes(shop, "store_unsuitable", everywhere=False)).cause
    await hq.send("shop", "order", keep=900, one_way=True)
    assert "maxmemory-policy noeviction" in (await comes(hq, "durable_stuck", everywhere=False)).cause
    assert not await shop.redis.exists(keys.command_list("order"))
    await call(hq, "shop", shop)
    await shop.redis.config_set("maxmemory-policy", "noeviction")
    await serve(shop, "order")
    await healthy(hq, shop)


@pytest.mark.release
@story
async def test_redis_is_set_up_badly_crashes_and_loses_data(network):
    [hq] = await sites(network, "hq")
    await hq.redis.config_set("maxmemory", "1gb", "maxmemory-policy", "allkeys-lru")
    await comes(hq, "store_unsuitable")
    await hq.redis.config_set("maxmemory-policy", "noeviction")
    await healthy(hq)

    await hq.server.kill()
    await comes_in_gauge(hq, "store_failing")
    await hq.server.restart()
    await healthy(hq)

    await hq.redis.config_set("min-replicas-to-write", 1)
    await comes(hq, "gateway_stale", everywhere=False)
    await hq.redis.config_set("min-replicas-to-write", 0)
    await healthy(hq)

    backup = await snapshot(hq.redis)
    await call(hq, "hq", hq)
    await asyncio.sleep(10)
    await put_back(hq.redis, backup)
    await acknowledge(hq, "data_rolled_back")
    await healthy(hq)

    clock().servers_ahead_s = -3600
    await comes(hq, "clock_wrong")
    clock().servers_ahead_s = 0
    await healthy(hq)

    await hq.send("hq", "order", keep=WEEK_S, one_way=True)
    await serve(hq, "order")
    await hq.redis.config_set("appendonly", "no")
    problem = await comes(hq, "disk_not_persistent")
    await hq.redis.execute_command(*offered(problem.remedy, "CONFIG SET"))
    await healthy(hq)


@pytest.mark.release
@story
async def test_px_is_down_and_a_list_cannot_be_written(network):
    [hq] = await sites(network, "hq")
    with cluster_files(beat_ms=500) as [file]:
        await restart(hq, order=file, order_groups=("bookings",))
        await comes(hq, "order_stalled")
        async with member(file):
            await healthy(hq)
            await hq.redis.set(keys.ORDER_PREFIX + "bookings", "no list")
            await hq.redis.lpush(keys.ORDERED, json.dumps({"ver": 1, "grp": "bookings", "json": 1}))
            await comes(hq, "order_blocked")
            await hq.redis.delete(keys.ORDER_PREFIX + "bookings")
            await healthy(hq)

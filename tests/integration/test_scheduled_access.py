"""Scheduled messages whose sender loses access while they wait."""

import time
from contextlib import AsyncExitStack
from datetime import UTC, datetime

import pytest

from rmb_peer.commands import dead
from rmb_peer.queues import keys
from rmb_peer.queues.keys import KEYS_PREFIX
from tests.integration.test_network_groups import Network
from tests.integration.test_partner_names import run
from tests.support.named_network import named_relay
from tests.support.processes import run_here
from tests.support.waiting import until

pytestmark = pytest.mark.release


async def test_only_the_denied_ones_fail_and_a_retry_keeps_their_time_and_key(tmp_path):
    async with named_relay(tmp_path / "acme") as relay, AsyncExitStack() as stack:
        net = Network(relay, tmp_path, stack)
        shop = await net.site("shop")
        await run(net, "group", "add", "shops", "shop")
        office = await net.site("office", "--allow", "@shops:prices", "--allow", "shop:stock")
        at_s = int(time.time()) + 3000
        one_way = {"not_before": datetime.fromtimestamp(at_s, UTC).isoformat()}
        for command in ("prices", "stock"):
            await shop.push("office", cmd=command, keep=3600, one_way=one_way, key=command, ret="outcome")
        await until(lambda: office.redis.zcard(keys.LATER), equals=2)
        await office.gateway.stop()
        await office.gateway.start()  # its names and groups are unknown at first
        await run(net, "group", "remove", "shops", "shop")
        await until(lambda: shop.redis.exists("outcome"), 40)
        error = (await shop.pop("outcome"))["err"]
        assert (error["code"], "'prices'" in error["message"], "not run" in error["message"]) == (403, True, True), (
            error
        )
        (member,) = await office.redis.zrange(keys.LATER, 0, -1)
        assert b":stock{" in member
        await run(net, "group", "add", "shops", "shop")

        async def retried():  # it is rejected until the office has heard of the group's change
            await run_here(dead.main, "retry", "--all", "--redis", shop.store.url)
            return await office.redis.zcount(keys.LATER, at_s, at_s)

        await until(retried, equals=2, pause_s=0.5)
        assert await office.redis.zcount(f"{KEYS_PREFIX}{shop.twin}", "-inf", "+inf") == 2

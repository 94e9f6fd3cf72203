"""Scheduled messages between real gateways."""

import json
import time
from datetime import UTC, datetime
from typing import Any

import pytest

from rmb_peer.durable import keys as durable_keys
from rmb_peer.queues import keys
from tests.support.programs import Network, Site
from tests.support.shared_network import shared_network, tidy_network
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network(("-k", "ed25519"), ("-k", "ed25519", "--name", "lisbon", "--deny", "*:secret"))
net = tidy_network()


def request(at_s: float | None, **fields: Any) -> str:
    one_way = at_s is None or {"not_before": datetime.fromtimestamp(at_s or 0, UTC).isoformat()}
    usual = {"cmd": "prices", "dst": "lisbon", "json": 0, "ret": "my-ret", "keep": 3600, "one_way": one_way}
    return json.dumps(usual | fields)


async def send(site: Site, at_s: float | None, **fields: Any) -> None:
    await site.redis.lpush(keys.LOCAL_REQUESTS, request(at_s, **fields))


async def test_messages_wait_through_a_kill_and_then_run_in_order(net: Network) -> None:
    a, b = net.sites
    at_s = int(time.time()) + 6.5
    await a.redis.lpush(keys.LOCAL_REQUESTS, *(request(at_s, json=n, ordering_key="k") for n in range(12)))
    await until(lambda: b.redis.zcard(durable_keys.OWED_DEADLINES), equals=12)
    await b.gateway.kill()
    await send(a, at_s, json=12, ordering_key="k", receipt="finished")
    await b.gateway.start()
    for number in range(13):
        received = await b.pop("msgbus.prices")
        assert time.time() >= received["not_before"] == at_s + 0.5
        assert (received["json"], received["cmd"]) == (number, "prices")
        await b.respond(received)
    assert [entry["receipt"] for entry in await a.pop_all(3)] == ["accepted", "delivered", "finished"]

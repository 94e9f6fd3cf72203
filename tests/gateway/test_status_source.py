"""What the status page reads from a real Valkey."""

import asyncio
from typing import Any

from rmb_peer.gateway.monitoring.status_source import LISTED_MAX, GatewaySource
from rmb_peer.queues import keys
from rmb_peer.queues.leasing.leases import LeaseList
from tests.support.services import emptied


async def test_names_workers_and_the_newest_dead_letters(store_of_worker: str) -> None:
    no_collector: Any = None
    source = GatewaySource(no_collector, store_of_worker)
    async with emptied(store_of_worker) as redis:
        await redis.hset("rmb:names", "7", "lisbon")
        await redis.sadd(keys.LEASES, LeaseList("w", "0", "add").list_name)
        await redis.set(keys.ALIVE_PREFIX + "w", "here")
        for number in range(LISTED_MAX + 2):
            await redis.xadd(keys.DEAD, {"kind": "request", "reason": str(number), "raw": "payload"})
        *_, activity = await asyncio.to_thread(source._read_store)
        assert activity is not None
        assert (activity.names, activity.workers) == ({7: "lisbon"}, {"add": 1})
        newest = [(str(number), b"") for number in range(LISTED_MAX + 1, 1, -1)]
        assert [(letter.reason, letter.raw) for letter in activity.letters] == newest

        await redis.set("rmb:names", "not a hash")
        _, queues, problem, activity = await asyncio.to_thread(source._read_store)
        assert queues and problem and activity is None

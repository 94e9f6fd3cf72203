"""Real processes whose stores are flushed or replaced by an earlier copy while they run."""

import asyncio

import pytest
from redis.asyncio import Redis

from relay.store.keys import REGISTRY_RECORDS
from rmb_peer.embedded.valkey import url_in
from rmb_peer.queues import keys
from tests.support.programs import RelayProgram, payload, running, site
from tests.support.services import put_back, snapshot
from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.slow
LOST = "Redis has lost data: it was flushed, or went back to an earlier state"


async def round_trip(a, b, tag):
    await a.push(b.twin, tag=tag)
    request = await b.pop("msgbus.test.echo", 20)
    await b.respond(request)
    assert (request["tag"], payload(await a.pop())) == (tag, b'"ok"')


async def test_requests_work_after_each_store_has_lost_data(tmp_path):
    relay = RelayProgram(tmp_path / "relay")
    async with (
        running(relay),
        site(tmp_path / "a", [relay.url]) as a,
        site(tmp_path / "b", [relay.url]) as b,
        Redis.from_url(url_in(relay.folder)) as relay_store,
    ):
        earlier, relay_earlier = await snapshot(a.redis), await snapshot(relay_store)
        await round_trip(a, b, "first")
        await put_back(a.redis, earlier)
        await b.redis.flushall()
        await round_trip(a, b, "after the gateways' stores")
        for place in (a, b):
            await place.gateway.event(LOST)
            async with asyncio.timeout(PATIENCE_S):
                while await place.redis.exists(keys.UID_KEY, keys.STATUS, keys.PREKEYS, keys.FORMAT_PINS) < 4:
                    await asyncio.sleep(0.02)
        for copy in (relay_earlier, {}):
            relay.events.clear()
            await put_back(relay_store, copy)
            await relay.event(LOST)
            await round_trip(a, b, "after the relay's store")
        async with asyncio.timeout(PATIENCE_S):
            while await relay_store.hlen(REGISTRY_RECORDS) < 2:
                await asyncio.sleep(0.02)

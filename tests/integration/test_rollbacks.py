"""Real processes whose stores are flushed or replaced by an earlier copy while they run."""

import asyncio
import json

import pytest
from redis.asyncio import Redis

from relay.store.keys import REGISTRY_RECORDS
from rmb_peer.apps.logins import LOGINS, SEEN, Login
from rmb_peer.embedded.valkey_socket import url_in
from rmb_peer.queues import keys
from rmb_peer.registry.known_twins import KNOWN_TWINS
from tests.support.offers import offered
from tests.support.programs import GatewayProgram, RelayProgram, new_secret, payload, running, site
from tests.support.services import put_back, snapshot, valkey
from tests.support.standby_site import STANDBY, site_on
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow
LOST = "Redis has lost data: it was flushed, or went back to an earlier state"


async def round_trip(a, b, tag):
    await a.push(b.twin, tag=tag)
    request = await b.pop("msgbus.test.echo", 20)
    await b.respond(request)
    assert (request["tag"], payload(await a.pop())) == (tag, b'"ok"')


@pytest.mark.release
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


@pytest.mark.release
async def test_a_gateway_writes_its_pins_back_even_those_that_it_has_not_used(tmp_path):
    async with running(relay := RelayProgram(tmp_path / "relay")), valkey(tmp_path / "store") as (store, redis):
        await redis.hset(KNOWN_TWINS, "7 other", "00" * 32 + " 1")
        await redis.hset(f"{KNOWN_TWINS}:names", "shop other", "7 " + "00" * 32)

        async def tables():
            return {key: await redis.hgetall(key) for key in await redis.keys(f"{KNOWN_TWINS}*")}

        async with running(gateway := GatewayProgram([relay.url], store.url, new_secret())):
            await gateway.connected()
            await until(lambda: redis.exists(keys.STATUS_LIVE))
            before = await tables()
            await redis.flushall()
        after = await tables()
        assert all(before[key].keys() <= after.get(key, {}).keys() for key in before)


@pytest.mark.release
async def test_a_gateway_reports_the_embedded_data_that_it_has_left_behind(tmp_path):
    (tmp_path / "former/appendonlydir").mkdir(parents=True)
    secret = new_secret()
    async with running(relay := RelayProgram(tmp_path / "relay")), valkey(tmp_path / "store") as (store, redis):
        for severity in ("error", "warning"):
            async with running(GatewayProgram([relay.url], store.url, secret, f"--data={tmp_path}/former")) as gateway:
                await gateway.connected()
            assert f'"embedded_data_unused","severity":"{severity}"'.encode() in await redis.get(keys.STATUS_LIVE)


@pytest.mark.release
async def test_a_gateway_warns_of_embedded_logins_in_an_own_redis_until_they_are_deleted(tmp_path):
    async with running(relay := RelayProgram(tmp_path / "relay")), valkey(tmp_path / "store") as (store, redis):
        await redis.hset(LOGINS, mapping={"shop": Login("shop", "00" * 32, "127.0.0.1:6380", None).encode(), SEEN: ""})

        async def warnings():
            problems = json.loads(await until(lambda: redis.get(keys.STATUS_LIVE)))["problems"]
            return [one for one in problems if one["code"] == "logins_not_served"]

        async with running(gateway := GatewayProgram([relay.url], store.url, new_secret())):
            await gateway.connected()
            [warning] = await until(warnings)
            assert (warning["severity"], warning["cause"].endswith(": shop")) == ("warning", True)
            await redis.execute_command(*offered(warning["remedy"], "DEL"))
        assert not await warnings()


async def test_a_gateway_that_lost_its_lease_in_a_flush_writes_its_pins_back(tmp_path):
    async with valkey(tmp_path / "store") as (store, redis), site_on(tmp_path, store.url, redis) as gateways:
        await redis.hset(KNOWN_TWINS, "7 other", "00" * 32 + " 1")
        await gateways.start("gateway runs", *STANDBY)
        await redis.pipeline().flushall().set(keys.STANDBY, "successor-1").execute()
        await redis.client_kill_filter(_type="normal")

        async def is_back():
            await redis.set(keys.STANDBY, "successor-1")
            return await redis.hexists(KNOWN_TWINS, "7 other")

        await until(is_back)

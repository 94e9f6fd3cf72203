"""Heartbeats write nothing to an idle Redis's file, and keep their meaning when Redis restarts from that file."""

import asyncio
import os
import time
from dataclasses import replace
from unittest.mock import ANY

import pytest

from relay.delivery.members import Members
from relay.network.partners.link_state import LinkState, LinkStates
from relay.network.peer_state import PeerState, PeerStates
from relay.store.keys import lease_key
from relay.store.lease import Lease
from rmb_peer.gateway.site_store import SiteStore
from rmb_peer.queues import keys
from rmb_peer.queues.database.connection import connect
from rmb_peer.queues.leasing.janitor import Janitor
from rmb_peer.queues.leasing.lease_upkeep import publish_script
from rmb_peer.queues.leasing.leases import LeaseList
from rmb_peer.queues.records.journal import Journal
from rmb_peer.sdk.leasing import LeaseHeartbeat, Slot
from rmb_peer.store.heartbeats import FILE_END, RESTORED_S, Renewal
from tests.support.queue_parts import new_queues
from tests.support.services import put_back, snapshot, valkey
from tests.support.waiting import until

LONG_S = 600


class Disk:
    def __init__(self, server, redis):
        self.server, self.redis = server, redis

    async def size(self):
        async def buffered():
            return (await self.redis.info("persistence"))["aof_buffer_length"]

        await until(buffered, equals=0)
        return (await self.redis.info("persistence"))["aof_current_size"]

    async def stays_idle(self, *steps):
        before = await self.size()
        for step in steps:
            await step()
        return await self.size() == before

    async def crash(self, cut_to=None):
        await self.size()
        await self.server.kill()
        if cut_to is not None:
            (file,) = self.server.folder.glob("*/*.incr.aof")
            os.truncate(file, cut_to)
        await self.server.restart()
        await self.redis.connection_pool.disconnect()

    async def end(self):
        await self.size()
        return next(self.server.folder.glob("*/*.incr.aof")).stat().st_size

    async def rewrite(self):
        async def is_running():
            return (await self.redis.info("persistence"))["aof_rewrite_in_progress"]

        await self.redis.bgrewriteaof()
        await until(is_running, equals=0)


@pytest.fixture
async def disk(tmp_path):
    async with valkey(tmp_path) as (server, redis):
        yield Disk(server, redis)


@pytest.fixture(params=["gateway", "relay"])
async def alarms(request, disk):
    """A function that sends a heartbeat, and returns whether it has raised an alarm."""
    queues = new_queues(await connect(disk.server.url), random_bytes=os.urandom)
    members = Members(disk.redis, "one", life_s=LONG_S)

    async def of_gateway():
        before = queues.rollbacks.count
        await queues.publish(os.urandom(8))
        return queues.rollbacks.count > before

    async def of_relay():
        await asyncio.sleep(0.002)  # heartbeats of the same millisecond are equal
        beat = await members.beat()
        return beat.rolled_back or not beat.lived

    await members.beat(joining=True)
    await of_gateway()
    yield of_gateway if request.param == "gateway" else of_relay
    await queues.close()


@pytest.mark.ci_rows("gateway")
@pytest.mark.slow
async def test_a_restart_raises_an_alarm_only_if_data_is_lost(disk, alarms):
    assert not await alarms()
    assert await disk.stays_idle(alarms, alarms)
    await disk.crash()
    assert [await alarms(), await alarms()] == [False, False]

    await disk.rewrite()  # the new file has a heartbeat that was not meant for it
    assert [await alarms(), await alarms()] == [False, False]
    await disk.crash()
    assert [await alarms(), await alarms()] == [False, False]
    await disk.crash()
    assert not await alarms()

    copy = await disk.end()
    await disk.redis.lpush("list", "message")
    assert [await alarms(), await alarms()] == [False, False]
    await disk.crash(cut_to=copy)
    assert [await alarms(), await alarms()] == [True, False]


async def test_a_restored_copy_of_an_idle_redis_raises_an_alarm(disk, alarms):
    await disk.redis.set("key", "value")
    assert not await alarms()
    copy = await snapshot(disk.redis)
    assert await disk.stays_idle(alarms)
    await put_back(disk.redis, copy)
    assert await alarms()


async def test_a_new_state_of_the_gateway_is_saved(disk):
    queues = new_queues(await connect(disk.server.url), random_bytes=os.urandom)
    collector = SiteStore(disk.server.url, queues, ANY, None).collector(Journal())
    await collector.publish()
    assert await disk.stays_idle(collector.publish)
    collector.state = "stopped"
    assert not await disk.stays_idle(collector.publish)
    await queues.close()


async def test_relay_processes_that_share_a_redis_save_each_heartbeat(disk):
    one, two = (Members(disk.redis, name, life_s=LONG_S) for name in "12")
    await one.beat(joining=True)
    await two.beat(joining=True)
    for _ in range(2):
        await asyncio.sleep(0.002)  # as above
        assert not await disk.stays_idle(one.beat)


@pytest.mark.ci_rows("expire")
@pytest.mark.parametrize("event", ["none", "rewrite", "expire"])
async def test_a_lease_survives_a_restart_and_then_runs_out(disk, event):
    holder, rival = (Lease(disk.redis, "work", lease_s=LONG_S) for _ in range(2))
    assert [await holder.take(), await holder.take()] == [True, True]
    if event != "none":
        await (disk.rewrite() if event == "rewrite" else disk.redis.expire(lease_key("work"), LONG_S // 2))
        assert await holder.take()
    assert await disk.stays_idle(holder.take, rival.take, holder.take)
    assert await disk.redis.ttl(lease_key("work")) <= LONG_S
    await disk.crash()
    assert await disk.redis.ttl(lease_key("work")) > RESTORED_S
    assert not await rival.take()
    assert 0 < await disk.redis.ttl(lease_key("work")) <= LONG_S


async def test_a_key_that_has_expired_does_not_return(disk):
    await disk.redis.set("key", "value")
    assert await Renewal(disk.redis.execute_command, "key", 0.01).renew("value")
    await until(lambda: disk.redis.exists("key"), equals=0)
    await disk.crash()
    assert not await disk.redis.exists("key")


@pytest.mark.slow
async def test_everything_is_saved_without_info_or_with_a_replica(disk, tmp_path):
    await disk.redis.set("key", "value")
    renewal = Renewal(disk.redis.execute_command, "key", LONG_S)
    await disk.redis.execute_command("ACL SETUSER default -info")
    assert await renewal.renew("value")
    assert await disk.redis.acl_log() == []
    await disk.redis.execute_command("ACL SETUSER default +info")
    await disk.crash()
    assert 0 < await disk.redis.ttl("key") <= LONG_S

    async with valkey(tmp_path / "primary", port=0) as (server, primary):
        assert await primary.eval(FILE_END, 0)
        await disk.redis.replicaof("127.0.0.1", server.port)
        await until(lambda: primary.eval(FILE_END, 0), equals=b"")
        await disk.redis.replicaof("NO", "ONE")


async def test_an_sdk_worker_keeps_a_request_that_it_took_after_an_idle_heartbeat(disk):
    url, lease = disk.server.url, LeaseList("w", "0", "job")
    heart = LeaseHeartbeat(disk.redis, url, "w", 30, descriptions={"job": "A job"})
    await heart.begin([Slot(url, lease, heart, ANY, ANY)], {"job": 3}, asyncio.Event())
    await heart.beat()
    assert await disk.stays_idle(heart.beat)
    await disk.redis.lpush(lease.list_name, "request")
    await disk.crash()
    assert await disk.redis.ttl(keys.ALIVE_PREFIX + "w") > RESTORED_S
    assert await Janitor(disk.redis).sweep() == 0
    assert 0 < await disk.redis.ttl(keys.ALIVE_PREFIX + "w") <= 30
    await heart.part()


async def test_the_script_saves_a_heartbeat_only_while_a_slot_has_a_request(disk):
    await publish_script(disk.redis)
    script = await disk.redis.get(keys.WORKER_SCRIPT)

    def take(slot, seconds):
        return disk.redis.eval(script, 1, keys.lease_list("w", slot, "job"), "take", seconds)

    await take("0", 100)
    assert await disk.stays_idle(lambda: take("0", 1000))
    assert await disk.redis.ttl(keys.ALIVE_PREFIX + "w") > 100
    await disk.redis.lpush("msgbus.job", "request")
    assert await take("1", 100) == b"request"
    assert not await disk.stays_idle(lambda: take("0", 1000))


@pytest.mark.parametrize(("kind", "state"), [(PeerStates, PeerState(1, 1)), (LinkStates, LinkState(1, 1))])
async def test_a_contact_with_another_relay_is_saved_only_with_news(disk, kind, state):
    states, later = kind(disk.redis), replace(state, contact_s=2, current_s=2)
    await states.save(b"key", state)
    assert await disk.stays_idle(lambda: states.save(b"key", later))
    found = await states.read()
    assert getattr(found, "peers", found) == {b"key": later}
    assert not await disk.stays_idle(lambda: states.save(b"key", replace(later, error="down")))


async def test_a_partner_gets_time_to_ask_again_after_redis_has_started(disk):
    states, asked_s = LinkStates(disk.redis), time.time() - LONG_S
    await states.save(b"key", LinkState(since_s=1))
    assert (await states.read())[b"key"].since_s == 1
    await states.set_asked(b"key", asked_s)
    assert (await states.read())[b"key"].since_s > asked_s

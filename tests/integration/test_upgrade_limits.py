"""Default limits that the first release did not have leave its data alone. Stream ids of 1970 are old on any date."""

import os
import time

import pytest
from redis.asyncio import Redis

from rmb_peer.embedded import valkey as embedded
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import parse_envelope
from rmb_peer.queues import keys
from rmb_peer.queues.base import DeadLetter
from rmb_peer.queues.database.connection import connect
from rmb_peer.queues.leasing.janitor import Janitor
from rmb_peer.queues.lists.quotas import WaitingLimits
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.queues import test_service_lists as lists
from tests.queues.test_janitor import die, hold
from tests.relay.registry.test_access import host as host
from tests.support.queue_parts import new_queues
from tests.support.relay import Directory, receive, request
from tests.support.requests import entry
from tests.support.services import valkey


@pytest.fixture
async def open_queues(redis_url):
    opened = []

    async def open_one(**limits):
        opened.append(new_queues(await connect(redis_url), random_bytes=os.urandom, **limits))
        return opened[-1]

    yield open_one
    for queues in opened:
        await queues.close()


async def test_only_the_operator_limits_earlier_dead_letters(redis, open_queues, monkeypatch):
    """Later ones are bounded by the default, also after a restart."""
    monkeypatch.setattr("rmb_peer.store.capacity.DEAD_BYTES_MAX", 100_000)
    earlier = [await redis.xadd(keys.DEAD, {"raw": os.urandom(50_000)}, id=f"{n}-0") for n in range(1, 6)]
    for _ in range(2):
        queues = await open_queues(dead_letter_limits=GatewayConfig().dead_letters)
        await queues.dead_letters.trim()
        await queues.bury([DeadLetter("received", os.urandom(20_000), str(n)) for n in range(30)])
        await queues.dead_letters.trim()
        letters = await redis.xrange(keys.DEAD)
        assert [number for number, _ in letters[:5]] == earlier
        until_ms = int(await redis.hget(keys.EARLIER, "until_ms"))
        assert sum(int(number.split(b"-")[0]) > until_ms for number, _ in letters) <= 5
        assert letters[-1][1][b"reason"] == b"29"
    queues = await open_queues(dead_letter_limits=GatewayConfig(dead_bytes=100_000).dead_letters)
    await queues.dead_letters.trim()
    assert await redis.xrange(keys.DEAD, "-", "5") == []


async def test_an_earlier_backlog_stays_and_blocks_no_other_command(redis, open_queues):
    """It is ten times the quota, and nobody serves it."""
    await redis.lpush("msgbus.a", *[lists.KILO] * 80)
    queues = await open_queues(waiting_limits=WaitingLimits(bytes_max=8 * lists.COUNTED))
    await queues.service_lists.find_earlier()
    assert await queues.deliver([lists.request("b", 7), lists.request("a", 8)]) == [lists.DELIVERED] * 2
    assert (await redis.llen("msgbus.a"), await redis.ttl("msgbus.a")) == (81, -1)


async def test_an_earlier_request_of_a_dead_worker_gets_no_expiry(redis, open_queues):
    now_s = int(time.time())
    await hold(redis, "w", entry(now=now_s - 5), "earlier")
    await (await open_queues()).dead_letters.trim()
    await hold(redis, "w", entry(now=now_s + 30), "later")
    await die(redis, "w")
    assert await Janitor(redis).sweep() == 2
    assert await redis.ttl("msgbus.earlier") == -1 < await redis.ttl("msgbus.later")


@pytest.mark.slow
async def test_a_store_above_the_default_memory_limit_takes_writes(tmp_path, monkeypatch):
    """Draining it needs them. A limit that the operator sets is not raised."""
    async with valkey(tmp_path) as (_, client):
        await client.set("data", os.urandom(8_000_000))
    monkeypatch.setattr(embedded, "memory_bytes", lambda: 4_000_000)
    for limit in (None, 3_000_000):
        server = await embedded.EmbeddedValkey.start(tmp_path, memory_bytes_max=limit)
        try:
            async with Redis.from_url(server.url, socket_timeout=None) as client:
                in_force = int((await client.config_get("maxmemory"))["maxmemory"])
                assert await client.strlen("data") == 8_000_000
                assert in_force == limit if limit else in_force > 0 and await client.set("more", 1)
        finally:
            await server.stop()


async def test_earlier_mail_needs_no_signature_and_no_admission(host, redis):
    """It has waited for two hours, for a twin that has not shown a ticket to this release."""
    now_s = int(time.time())
    for number, (uid, signature) in enumerate({"unsigned": b"", "forged": b"e" + bytes(64)}.items()):
        envelope = request(1, 2, uid)
        envelope.timestamp, envelope.expiration, envelope.signature = now_s - 7200, 24 * 3600, signature
        await redis.xadd("stream:2", {"_": envelope.SerializeToString()}, id=f"{(now_s - 7200) * 1000}-{number}")
    await host.start(Directory(1, 2, relays=("a.test",)), ("a.test",), admission="ticket")
    await host.bed.app._janitor.look_through(Address(2))
    assert [parse_envelope(data).uid for data in await host.bed.waiting("2")] == ["unsigned", "forged"]
    await host.invite("good")
    async with host.bed.client(2, additional_headers={"RMB-Ticket": "good"}) as client:
        assert [(await receive(client)).uid for _ in range(2)] == ["unsigned", "forged"]

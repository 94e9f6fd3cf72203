"""Requests that workers give back for a later attempt, on a real Valkey and with an application's rights."""

import hashlib
import json
import time

import pytest
from redis.exceptions import ResponseError

from rmb_peer.apps.rights import acl_rules
from rmb_peer.protocol.address import Address
from rmb_peer.queues import keys
from rmb_peer.queues.codec.messages import incoming_request
from rmb_peer.queues.leasing.janitor import Janitor
from rmb_peer.queues.leasing.lease_upkeep import publish_script
from tests.queues.test_worker_script import outlast, step
from tests.support.requests import answered
from tests.support.services import valkey

pytestmark = pytest.mark.slow

ERROR = b'{"ref":"u-1","dst":"7","err":{"code":503,"message":"no database"}}'
PAYLOAD = {"attempt": 9, "now": 1, "exp": 1}


@pytest.fixture
async def redis(tmp_path):
    async with valkey(tmp_path, port=0) as (_, client):
        await publish_script(client)
        await client.zadd(keys.CANCELLED, {"7 cancelled": 1})
        rules = acl_rules(hashlib.sha256(b"secret").hexdigest())
        await client.execute_command("ACL", "SETUSER", "app", *rules, "+config|set")
        await client.auth("secret", "app")
        yield client


def request(uid="u-1", life_s=86400):
    return incoming_request(
        uid=uid, source=Address(7), command="x", expiration_s=life_s, payload=json.dumps(PAYLOAD).encode(),
        tags='"now":', schema=None, timestamp_s=int(time.time()),
    )  # fmt: skip


async def give_back(redis, *delay, error=ERROR):
    return await step(redis, "w", "retry", await step(redis, "w", "next", 600), error, *delay)


async def skip_pause(redis):
    """End the only pause, and return its length."""
    ((member, due_s),) = await redis.zrange(keys.LATER, 0, -1, withscores=True)
    await redis.zadd(keys.LATER, {member: 0})
    return round(due_s - int(member.partition(b":")[0]) / 1e6)


async def test_the_backoff_grows_and_uses_up_no_retries(redis):
    await redis.hset(keys.RETRIES, "x", 1)
    await redis.lpush("msgbus.x", first := request())
    for pause_s in (1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 600):
        held = await step(redis, "w", "next", 600)
        assert [await step(redis, "w", "retry", held, ERROR) for _ in range(2)] == [1, 0]
        assert await skip_pause(redis) == pause_s
        assert await Janitor(redis).sweep() == 1
    await outlast(redis, "crashes")
    last = json.loads(held := await step(redis, "w", "next", 600))
    assert last == json.loads(first) | {"attempt": 12, "last_error": "no database", "retry_at": last["retry_at"]}
    assert not await redis.exists(keys.LOCAL_REPLIES, keys.DEAD)
    assert await step(redis, "w", "finish", held, ERROR) == 1
    assert [key async for key in redis.scan_iter(keys.TRIES_PREFIX + "*")] == []


async def test_a_long_delay_writes_nothing_and_ends_if_the_clock_is_set_back(redis):
    await redis.lpush("msgbus.x", request())
    assert await give_back(redis, 3600) == 1
    changes = (await redis.info())["rdb_changes_since_last_save"]
    assert await Janitor(redis).sweep() == 0
    assert (await redis.info())["rdb_changes_since_last_save"] == changes
    future_s = int(time.time()) + 10**7
    await redis.zadd(keys.LATER, {b"0%d000000:1:x" % future_s + request("u-2"): future_s + 1})
    assert await Janitor(redis).sweep() == await redis.zcard(keys.LATER) == 1


async def test_retries_go_behind_the_waiting_requests_even_if_redis_is_full(redis):
    await redis.lpush("msgbus.x", *map(request, "abc"))
    await redis.config_set("maxmemory", 1)
    assert [await give_back(redis, 0) for _ in range(2)] == [1, 1]
    assert await Janitor(redis).sweep() == 2
    assert [json.loads(raw)["ref"] for raw in await redis.rpop("msgbus.x", 9)] == ["c", "a", "b"]


@pytest.mark.parametrize(("uid", "life_s", "delay"), [("u-1", 3, ()), ("u-1", 600, (600,)), ("cancelled", 600, ())])
async def test_the_error_is_final_if_no_attempt_can_follow(redis, uid, life_s, delay):
    await redis.lpush("msgbus.x", request(uid, life_s))
    assert await give_back(redis, *delay) == 2
    assert await answered(redis) == json.loads(ERROR)
    assert not await redis.exists(keys.LATER, "rmb:lease:w:1:x")


async def test_the_retries_of_others_make_no_error_final(redis):
    await redis.eval("for i = 1, ARGV[1] do redis.call('ZADD', KEYS[1], i, i) end", 1, keys.LATER, 50_000)
    await redis.lpush("msgbus.x", request())
    assert await give_back(redis) == 1
    assert await redis.zcard(keys.LATER) == 50_001


async def test_an_expiry_during_the_pause_has_the_last_error(redis):
    await redis.lpush("msgbus.x", request())
    await give_back(redis)
    ((member, _),) = await redis.zpopmin(keys.LATER)
    await redis.zadd(keys.LATER, {member.replace(b'"exp":86400', b'"exp":0'): 0})
    await Janitor(redis).sweep()
    assert (await answered(redis))["err"]["message"].endswith("no database")
    assert not await redis.exists(keys.DEAD, keys.LATER, "msgbus.x")


async def test_no_reason_damages_the_request(redis):
    await redis.lpush("msgbus.x", request())
    cut = "€" * 40 + "?…" + "€" * 125
    reasons = {rb"\"now\":%1\u0000": '"now":%1\0', "€".encode() * 200: cut, b"\xe9": "?", rb"\ud800": ""}
    for sent, stored in reasons.items():
        assert await give_back(redis, 0, error=ERROR.replace(b"no database", sent)) == 1
        await Janitor(redis).sweep()
        fields = json.loads(await redis.lindex("msgbus.x", 0))
        assert (fields["last_error"], fields["json"]) == (stored, PAYLOAD)


async def test_mistakes_are_explained_and_lose_nothing(redis):
    await redis.lpush("msgbus.x", held := request())
    await step(redis, "w", "next", 600)
    for arguments in ((held,), (held, "{}"), (held + b" ", ERROR), *((held, ERROR, bad) for bad in (-1, "nan", "a"))):
        with pytest.raises(ResponseError, match=r"use retry|retry needs"):
            await step(redis, "w", "retry", *arguments)
    assert await step(redis, "w", "next", 600) == held

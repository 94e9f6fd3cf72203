"""A script that joins its writes has the results and effects of one that does not, on a real Redis."""

import random

import pytest
from redis.exceptions import OutOfMemoryError, ResponseError

from rmb_peer.durable import keys
from tests.durable.test_local_programs import Site
from tests.durable.test_local_programs import site as site
from tests.support.queue_scripts import on_queues
from tests.support.services import valkey

pytestmark = pytest.mark.asyncio(loop_scope="session")

PLAIN = """
local later = redis.call
local function increase(...) return redis.call("HINCRBY", ...) end
"""
STATE = 'return { redis.call("ZRANGE", "set", 0, -1, "WITHSCORES"), redis.call("HMGET", "hash", "0", "1", "2") }'


def joined(source: str) -> str:
    return on_queues(source)


@pytest.mark.parametrize("end", ["", 'redis.call("LLEN", "text")', 'later("ZADD", "text", 1, "x")', 'error("ERR")'])
async def test_no_write_is_lost_or_seen_late_however_a_script_ends(site: Site, end: str) -> None:
    for seed in range(20):
        chance = random.Random(seed)
        lines = ['later("ZADD", "set", {1}, "{0}")', 'later("ZREM", "set", "{0}")', 'see(increase("hash", "{0}", {1}))']
        others = ['see(redis.call("ZCARD", "set"))', 'see(redis.pcall("HDEL", "hash", "{0}"))']
        steps = [
            one.format(chance.randrange(3), chance.randint(-2, 2)) for one in chance.choices(lines * 4 + others, k=40)
        ]
        source = "\n".join(['local function see(value) redis.call("RPUSH", "seen", value) end', *steps, end])
        effects = []
        for script in (PLAIN + source, joined(source)):
            await site.redis.delete("set", "hash", "seen")
            await site.redis.set("text", 1)
            try:
                error = await site.redis.eval(script, 0)
            except ResponseError as problem:
                error = "WRONGTYPE" in str(problem)
            effects.append((error, await site.redis.eval(STATE, 0), await site.redis.lrange("seen", 0, -1)))
        assert effects[0] == effects[1], seed


async def test_no_receipt_is_given_for_a_message_that_its_queue_cannot_take(site: Site) -> None:
    await site.redis.set(keys.QUEUE_PREFIX + "7", "text")
    with pytest.raises(ResponseError, match="WRONGTYPE"):
        await site.redis.eval(joined('durable_add("u 7 1 1 1", "x", 9) redis.call("SET", "receipt", 1)'), 0)
    assert not await site.redis.exists("receipt")


@pytest.mark.slow
async def test_a_large_batch_needs_few_commands_and_drains_a_full_redis(tmp_path) -> None:
    each = 'for i = 1, 5000 do {}("u" .. i .. " 7 1 " .. i .. " 1", {}) end'
    add, remove = joined(each.format("durable_add", '"x", 9')), joined(each.format("durable_remove", "nil"))
    async with valkey(tmp_path, port=0) as (_, redis):
        await redis.eval(add, 0)
        calls = await redis.info("commandstats")
        assert sum(calls[f"cmdstat_{name}"]["calls"] for name in ("zadd", "sadd", "hincrby")) < 100
        assert await redis.hgetall(keys.TOTALS) == {b"order": b"5000", b"bytes": b"5000"}
        assert [await redis.zcard(key) for key in (keys.QUEUE_PREFIX + "7", keys.INDEX, keys.DEADLINES)] == [5000] * 3
        await redis.config_set("maxmemory", 1)
        with pytest.raises(OutOfMemoryError):
            await redis.eval(add, 0)
        await redis.eval(remove, 0)
        assert (await redis.keys(), await redis.hget(keys.TOTALS, "bytes")) == ([keys.TOTALS.encode()], b"0")

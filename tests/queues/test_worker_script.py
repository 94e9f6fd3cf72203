"""The script that workers in any language fetch from Redis, on a real Valkey."""

import hashlib

import pytest
from redis.exceptions import ResponseError

from rmb_peer.apps.rights import acl_rules
from rmb_peer.gateway.builtin_commands.offered_commands import read_offered
from rmb_peer.queues import keys
from rmb_peer.queues.codec.messages import parse_response
from rmb_peer.queues.leasing.janitor import Janitor
from rmb_peer.queues.leasing.lease_settings import RETRIES_DEFAULT
from rmb_peer.queues.leasing.lease_upkeep import publish_script
from tests.support.requests import entry
from tests.support.services import valkey

pytestmark = pytest.mark.slow


@pytest.fixture
async def redis(tmp_path):
    async with valkey(tmp_path, port=0) as (_, client):
        await publish_script(client)
        yield client


async def step(redis, worker, *arguments):
    return await redis.eval(await redis.get("rmb:worker-script"), 1, f"rmb:lease:{worker}:1:x", *arguments)


async def outlast(redis, worker):
    assert await step(redis, worker, "take", 600)
    await redis.delete(keys.ALIVE_PREFIX + worker)
    assert await Janitor(redis).sweep() == 1


async def test_every_command_can_be_repeated_and_a_backlog_stays_in_order(redis):
    requests = [entry(ref=f"u-{number}") for number in range(4)]
    assert await step(redis, "w", "take", 600) == b""
    await redis.lpush("msgbus.x", *requests)
    for _ in range(3):
        await redis.brpoplpush("msgbus.x", "rmb:lease:w:1:x", 1)
    for number, request in enumerate(requests):
        assert [await step(redis, "w", "take", 600) for _ in range(2)] == [request, request]
        assert await redis.llen("rmb:lease:w:1:x") == 1
        assert await Janitor(redis).sweep() == 0
        assert [await step(redis, "w", "finish", request, number) for _ in range(2)] == [1, 0]
    assert await redis.lrange(keys.LOCAL_REPLIES, 0, -1) == [b"3", b"2", b"1", b"0"]
    assert await redis.smembers(keys.COMMANDS) == {b"x"}


@pytest.mark.parametrize("place", ["msgbus.x", "rmb:lease:other:1:x", keys.LATER])
async def test_a_late_finish_counts_and_withdraws_the_copy(redis, place):
    await redis.execute_command("ACL", "SETUSER", "app", *acl_rules(hashlib.sha256(b"secret").hexdigest()))
    await redis.auth("secret", "app")  # an application's rights are enough
    await redis.lpush("msgbus.x", request := entry())
    await outlast(redis, "slow")
    if place == keys.LATER:
        await outlast(redis, "other")
    elif place != "msgbus.x":
        await step(redis, "other", "take", 600)
    assert await redis.exists(place)
    assert [await step(redis, name, "finish", request, name) for name in ("slow", "slow", "other")] == [1, 0, 0]
    assert not await redis.exists(place)
    assert await redis.lrange(keys.LOCAL_REPLIES, 0, -1) == [b"slow"]


async def test_a_request_that_was_given_up_gets_no_second_outcome(redis):
    await redis.hset(keys.RETRIES, "x", 1)
    await redis.lpush("msgbus.x", request := entry())
    await outlast(redis, "slow")
    await outlast(redis, "other")
    assert await step(redis, "slow", "finish", request, "late") == 0
    assert await redis.llen(keys.LOCAL_REPLIES) == 1


async def test_idle_steps_write_nothing_and_a_job_starts_with_a_whole_lease(redis):
    await step(redis, "w", "take", 6000)
    await redis.expire("rmb:alive:w", 5000)
    changes = (await redis.info())["rdb_changes_since_last_save"]
    await step(redis, "w", "take", 6000)
    await publish_script(redis)
    assert (await redis.info())["rdb_changes_since_last_save"] == changes
    await redis.lpush("msgbus.x", entry())
    await step(redis, "w", "take", 6000)
    assert await redis.ttl("rmb:alive:w") > 5000
    await step(redis, "w", "renew", 9000)
    assert await redis.ttl("rmb:alive:w") > 6000


async def test_a_full_redis_drains_until_responses_pile_up(redis):
    await redis.lpush("msgbus.x", *(entry(ref=f"u-{number}") for number in range(20)))
    await redis.config_set("maxmemory", 1)
    while request := await step(redis, "w", "take", 600):
        assert await step(redis, "w", "finish", request, "done") == 1
    assert (await redis.llen(keys.LOCAL_REPLIES), await redis.llen("msgbus.x")) == (16, 4)


async def test_mistakes_are_explained_and_lose_nothing(redis):
    await redis.lpush("msgbus.x", request := entry())
    for arguments in ((), ("take",), ("take", 0), ("take", "soon"), ("finish", request), ("grab", 30)):
        with pytest.raises(ResponseError, match="use take SECONDS"):
            await step(redis, "w", *arguments)
    with pytest.raises(ResponseError, match="the key must be"):
        await step(redis, "my worker", "take", 600)
    assert await step(redis, "w", "take", 600) == request
    with pytest.raises(ResponseError, match="exactly as take returned"):
        await step(redis, "w", "finish", request + b" ", "done")


async def test_a_command_whose_workers_have_gone_is_known_to_have_none(redis):
    await step(redis, "w", "take", 600)
    await redis.delete(keys.ALIVE_PREFIX + "w", keys.LEASES)
    assert [one.workers for one in (await read_offered(redis.execute_command)).commands] == [0]
    assert int(await redis.hget(keys.RETRIES, "x")) == RETRIES_DEFAULT


async def test_a_response_without_an_address_becomes_an_error_for_the_caller(redis):
    async def finish(response, ref="u-1"):
        await redis.lpush("msgbus.x", request := entry(ref=ref).replace(b" ", b""))  # as compact as a gateway's
        await step(redis, "w", "take", 600)
        assert [await step(redis, "w", "finish", request, response) for _ in range(2)] == [1, 0]
        first, *added = await redis.rpop(keys.LOCAL_REPLIES, 9)
        assert first == response
        return [(one.uid, str(one.destination), one.error[0]) for one in map(parse_response, added)]

    for response in (b"", b'"HI"', b'{"dst":"7:web"}', b'{"ref":"u-1"}', b'{"ref":"u-1","dst":"ghent"}'):
        assert await finish(response) == [("u-1", "7:web", 500)]
    for encoding in ("utf-8", "utf-16"):
        assert await finish('{"ref":"u-1","dst":"7:web"}'.encode(encoding)) == []
    assert await finish(rb'{"ref":"u\/1","dst":"7:web"}', "u/1") == []


async def finish_and_take(redis, worker, request):
    return await step(redis, worker, "next", 600, hashlib.sha1(request).hexdigest(), "done")


async def test_a_repeated_next_does_not_finish_the_following_request(redis):
    await redis.lpush("msgbus.x", first := entry(ref="u-1"), second := entry(ref="u-2"))
    assert await step(redis, "w", "next", 600) == first
    assert [await finish_and_take(redis, "w", one) for one in (first, first, second, second)] == [second, 0, b"", 0]
    assert await redis.llen(keys.LOCAL_REPLIES) == 2


async def test_next_finishes_but_takes_nothing_while_the_gateway_stops(redis):
    await redis.lpush("msgbus.x", first := entry(ref="u-1"), entry(ref="u-2"))
    await step(redis, "w", "next", 600)
    await redis.set(keys.STOPPING, 1)
    assert await finish_and_take(redis, "w", first) == b""
    assert (await redis.llen(keys.LOCAL_REPLIES), await redis.llen("msgbus.x")) == (1, 1)


async def test_next_notices_a_full_redis(redis):
    await redis.lpush("msgbus.x", *(entry(ref=f"u-{number}") for number in range(20)))
    await redis.config_set("maxmemory", 1)
    request = await step(redis, "w", "next", 600)
    while request:
        request = await finish_and_take(redis, "w", request)
    assert (await redis.llen(keys.LOCAL_REPLIES), await redis.llen("msgbus.x")) == (16, 4)


async def test_finishing_in_time_writes_no_copy_of_the_request(redis):
    await redis.lpush("msgbus.x", first := entry(ref="u-1"), second := entry(ref="u-2"))
    await step(redis, "w", "take", 600)
    assert await finish_and_take(redis, "w", first) == second
    assert await step(redis, "w", "finish", second, "done") == 1
    assert "cmdstat_lrem" not in await redis.info("commandstats")


async def test_a_replaced_script_makes_its_worker_load_the_new_one(redis):
    script = await redis.get(keys.WORKER_SCRIPT)
    await redis.lpush("msgbus.x", request := entry())
    await redis.set(keys.WORKER_SCRIPT, "-- another version")
    with pytest.raises(ResponseError, match="load it again"):
        await redis.eval(script, 1, "rmb:lease:w:1:x", "next", 600)
    assert await redis.llen("msgbus.x") == 1
    await redis.delete(keys.WORKER_SCRIPT)
    assert await redis.eval(script, 1, "rmb:lease:w:1:x", "next", 600) == request

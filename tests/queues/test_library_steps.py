"""What the gateway does for the libraries in clients/, on a real Valkey."""

import hashlib
import json

import pytest
from redis.exceptions import ResponseError

from rmb_peer.apps.rights import acl_rules
from rmb_peer.queues import keys
from rmb_peer.queues.base import Delivery
from rmb_peer.queues.codec.messages import local_error
from rmb_peer.queues.deliver_script import deliver_arguments
from rmb_peer.queues.leasing.lease_upkeep import publish_script
from rmb_peer.queues.leasing.worker_reports import LATE_HANDLERS
from rmb_peer.queues.scripts import lua
from tests.support.requests import entry
from tests.support.services import valkey

pytestmark = pytest.mark.slow

SLOTS = [f"rmb:lease:w:{slot}:x" for slot in (1, 2, 3)]
REQUESTS = [entry(ref=f"u-{number}") for number in range(6)]
RET = "rmb-call.lib.1"


@pytest.fixture
async def redis(tmp_path):
    async with valkey(tmp_path, port=0) as (_, client):
        await publish_script(client)
        await client.lpush("msgbus.x", *REQUESTS)
        yield client


async def log_in_to_full(redis):
    await redis.execute_command("ACL", "SETUSER", "app", *acl_rules(hashlib.sha256(b"secret").hexdigest()))
    await redis.config_set("maxmemory", 1)
    await redis.auth("secret", "app")


async def step(redis, lists, *arguments):
    return await redis.eval(await redis.get(keys.WORKER_SCRIPT), len(lists), *lists, *arguments)


def digest(value):
    return hashlib.sha1(value, usedforsecurity=False).hexdigest()


async def test_a_worker_repeats_each_step_on_a_full_redis(redis):
    await log_in_to_full(redis)
    for _ in range(2):
        assert await step(redis, SLOTS, "work", 600, 1) == REQUESTS[:3]
    finish = (SLOTS[:2], "work", 600, 1, digest(REQUESTS[0]), "a", digest(REQUESTS[1]), "b")
    assert await step(redis, *finish) == REQUESTS[3:5]
    assert await step(redis, *finish) == [0, 0]
    assert await step(redis, SLOTS[2:], "work", 600, 0, digest(REQUESTS[2]), "c") == [b""]
    for _ in range(2):
        assert await step(redis, SLOTS, "leave") == 1
    assert await redis.rpop(keys.LOCAL_REPLIES, 9) == [b"a", b"b", b"c"]
    assert await redis.rpop("msgbus.x", 9) == REQUESTS[3:]
    assert await redis.scard(keys.LEASES) == 3
    assert not await redis.exists("rmb:alive:w", *SLOTS)


async def test_mistakes_and_a_stopping_gateway_lose_nothing(redis):
    await step(redis, SLOTS, "work", 600, 1)
    with pytest.raises(ResponseError, match="one worker and command"):
        await step(redis, [*SLOTS, "rmb:lease:w:4:y"], "work", 600, 1)
    for arguments in ((), (600,), (0, 1), (600, 1, "digest")):
        with pytest.raises(ResponseError, match="use work"):
            await step(redis, SLOTS, "work", *arguments)
    await redis.set(keys.STOPPING, 1)
    assert await step(redis, SLOTS, "work", 600, 1, digest(REQUESTS[0]), "a") == [b""] * 3
    assert await redis.rpop("msgbus.x", 9) == REQUESTS[1:]


async def test_a_batch_that_fails_keeps_each_request_or_its_response(redis):
    await step(redis, SLOTS, "work", 600, 1)
    finish = (SLOTS, "work", 600, 1, "other", "a", digest(REQUESTS[1]), "b", digest(REQUESTS[2]), "c")
    await redis.set(keys.LOCAL_REPLIES, "text")
    with pytest.raises(ResponseError, match="WRONGTYPE"):
        await step(redis, *finish)
    assert [await redis.lindex(slot, 0) for slot in SLOTS] == REQUESTS[:3]
    await redis.delete(keys.LOCAL_REPLIES)
    await redis.set(SLOTS[2], "text")
    with pytest.raises(ResponseError, match="WRONGTYPE"):
        await step(redis, *finish)
    assert [await redis.lrange(name, 0, -1) for name in (*SLOTS[:2], keys.LOCAL_REPLIES)] == [REQUESTS[:1], [], [b"b"]]


async def test_a_caller_repeats_each_step_on_a_full_redis(redis):
    assert await step(redis, [RET], "clock") == 0
    await redis.set(keys.EXPIRY_CLOCK, 5000)
    await redis.lpush(RET, "a", "b", "c")
    await log_in_to_full(redis)
    before_s, _ = await redis.time()
    assert before_s < await step(redis, [RET], "clock") - 5000 <= (await redis.time())[0] + 2
    assert await step(redis, [RET], "read", "", 0) == [b"a", b"b", b"c"]
    for _ in range(2):
        assert await step(redis, [RET], "read", digest(b"a"), 2) == [b"c"]


async def test_only_the_list_of_a_library_expires_and_gets_not_run(redis):
    deliveries = [Delivery(name, local_error("r", code, "no"), (), 0) for name in (RET, "own") for code in (103, 504)]
    script = lua("deliver.lua", DESPITE_FULL=False)
    await redis.eval(script, 0, *deliver_arguments(deliveries, "0000", [0] * 4))
    assert await redis.ttl(RET) > 0 > await redis.ttl("own")
    errors = await redis.rpop(RET, 2) + await redis.rpop("own", 2)
    assert [json.loads(error).get("not_run") for error in errors] == [True, None, None, None]


async def test_watch_renews_only_when_due_and_names_cancelled_requests(redis):
    await redis.zadd(keys.CANCELLED, {"7 u-1": 2**40})
    watch = (SLOTS[:2], "watch", 600, "7", "u-0", 0, "7", "u-1", keys.LATE_S)
    await redis.set("rmb:alive:w", "recent", ex=900)
    assert await step(redis, *watch[:-1], keys.LATE_S - 1) == [0, 1]
    assert (await redis.get("rmb:alive:w"), await LATE_HANDLERS.recent(redis.execute_command)) == (b"recent", [])
    assert await step(redis, *watch) == [0, 1]
    assert await LATE_HANDLERS.recent(redis.execute_command) == ["x"]
    await redis.expire("rmb:alive:w", 590)
    await redis.delete(keys.LATE_HANDLERS)
    await log_in_to_full(redis)
    assert await step(redis, *watch) == [0, 1]
    assert await redis.get("rmb:alive:w") == b"script"
    with pytest.raises(ResponseError, match="use watch"):
        await step(redis, *watch[:-1])


async def test_a_uid_is_asked_for_once(redis):
    for _ in range(2):
        assert await step(redis, [RET], "uid", "r") == 0
    [query] = map(json.loads, await redis.lrange(keys.CANCELLATIONS, 0, -1))
    assert query == {"ret": RET, "ref": "r", "confirm": f"{RET}.uid.r", "dry_run": True}
    await redis.lpush(query["confirm"], '{"results":[{"uid":"u-1"}]}')
    await log_in_to_full(redis)
    assert [await step(redis, [RET], "uid", ref) for ref in ("r", "other")] == [b"u-1", b""]

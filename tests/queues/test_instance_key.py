"""Gateways that cannot list Redis's clients: simultaneous starts, kills and rollbacks."""

import asyncio
import json
import sys

import pytest

from rmb_peer.queues import keys
from rmb_peer.queues.database import instance_key
from rmb_peer.queues.database.instance_guard import AnotherGateway
from rmb_peer.queues.database.instance_key import InstanceKey
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.support.waiting import NEVER_S, PATIENCE_S


async def ready(redis):
    key = InstanceKey(redis.execute_command)
    await asyncio.wait_for(key.wait_until_free(is_listed=False), PATIENCE_S)
    return key


async def test_one_of_two_simultaneous_starts_succeeds(redis):
    both = [await ready(redis), await ready(redis)]
    results = await asyncio.gather(*(key.take() for key in both), return_exceptions=True)
    assert set(map(type, results)) == {type(None), AnotherGateway}


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
async def test_a_killed_gateway_is_not_waited_for_and_does_not_return_with_a_rollback(redis, monkeypatch):
    monkeypatch.setattr(instance_key, "WATCH_S", NEVER_S)
    await (first := await ready(redis)).take()
    killed = json.dumps(json.loads(await redis.get(keys.INSTANCE)) | {"pid": 2**30})
    await redis.mset({keys.INSTANCE: killed, keys.STATUS_LIVE: json.dumps({"state": "running", "pid": 2**30})})
    await (second := await ready(redis)).take()
    await redis.set(keys.INSTANCE, killed)
    assert not await second.is_replaced()
    assert await first.is_replaced()

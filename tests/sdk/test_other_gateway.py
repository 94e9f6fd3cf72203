"""Durable messages and site names on the Redis of a gateway that drops them without an error."""

import asyncio

import pytest

from rmb_peer.queues import keys
from rmb_peer.sdk import Client, GatewayError, NoAnswer, NotTaken
from tests.support.gateway_script import scripted_gateway
from tests.support.slow_redis import slow_redis_is_no_outage as slow_redis_is_no_outage

pytestmark = pytest.mark.slow


async def _errors(url, timeout_s, site="lisbon"):
    async with Client(url) as client:
        return await asyncio.gather(
            client.call(site, "echo", timeout_s=timeout_s),
            anext(aiter(client.stream(site, "echo", timeout_s=timeout_s))),
            client.send(site, "order", timeout_s=timeout_s),
            return_exceptions=True,
        )


async def test_what_needs_our_gateway_fails_before_the_timeout(redis_url, redis):
    async with scripted_gateway(redis, lambda _: []):
        errors = await _errors(redis_url, 20)
    assert [(type(error), error.code) for error in errors] == [(GatewayError, 501)] * 3
    assert all("no rmb-peer gateway has run on this Redis" in error.text for error in errors)
    assert ["use the twin id" in error.text for error in errors] == [True, True, False]


async def test_our_own_silent_gateway_is_not_taken_for_another(redis_url, redis):
    await redis.set(keys.UID_KEY, "key")
    async with scripted_gateway(redis, lambda _: []):
        assert list(map(type, await _errors(redis_url, 2.5))) == [NoAnswer] * 3


async def test_a_gateway_that_has_not_started_is_not_taken_for_another(redis_url, redis):
    assert list(map(type, await _errors(redis_url, 2.5))) == [NotTaken] * 3

"""The stepped clock moves Python and Redis together, and a story can fail."""

import asyncio
import inspect
import time

import pytest

from tests.support.stepped import stories
from tests.support.stepped.stories import clock, story

pytestmark = pytest.mark.slow


@story
async def test_redis_follows_the_clock_which_stands_still_during_work(network):
    server, redis = await network.store("store")
    await server.restart()
    began_s = time.time()
    await redis.set("key", 1, ex=3600)
    await redis.eval("for i = 1, 1e7 do end", 0)
    assert time.time() - began_s < 0.01
    assert await redis.brpop("empty", 600) is None
    assert 600 <= time.time() - began_s < 603
    assert await redis.exists("key")
    clock().leap(3000)
    assert not await redis.exists("key")


@story
async def failing(network):
    assert network.primary


@story
async def endless(network):
    await asyncio.Event().wait()


def test_a_failure_reaches_pytest_whose_clock_stays_real(tmp_path_factory, capfd):
    with pytest.raises(pytest.fail.Exception, match="failed"):
        failing(tmp_path_factory)
    assert "assert network.primary" in capfd.readouterr().err
    assert inspect.isbuiltin(time.monotonic)


@pytest.mark.release
@pytest.mark.parametrize("limit", ["REAL_S_MAX", "PROCESSOR_S_MAX"])
def test_an_endless_story_fails(tmp_path_factory, monkeypatch, limit):
    monkeypatch.setattr(stories, limit, 0.5)
    with pytest.raises(pytest.fail.Exception, match=r"did not end within 0\.5 s"):
        endless(tmp_path_factory)

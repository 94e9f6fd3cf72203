"""The problems of a real disk come and go, in real time."""

import asyncio
import errno
import os
import sys
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from pathlib import Path

import pytest
from redis.asyncio import Redis
from redis.exceptions import ResponseError

from rmb_peer.durable import redis_sync
from rmb_peer.queues import keys
from tests.gateway.stories.steps import comes, healthy, restart, sites
from tests.support.network import Network
from tests.support.small_disk import run_on_small_disk
from tests.support.stepped.stories import eventually

pytestmark = pytest.mark.slow


@pytest.mark.release
def test_a_list_fills_a_disk_that_other_files_crowd(tmp_path_factory):
    disk, folder = tmp_path_factory.mktemp("disk"), tmp_path_factory.mktemp("story")
    run_on_small_disk(disk, 128, "tests.gateway.stories.test_disk", str(folder))


async def test_a_disk_fails_to_sync(tmp_path, monkeypatch):
    def fail(*_, **__):
        raise OSError(errno.EIO, "Input/output error")

    async with AsyncExitStack() as stack:
        [hq] = await sites(Network(tmp_path, stack), "hq")
        await restart(hq, redis="embedded:socket", data=tmp_path / "data")
        hq.config = replace(hq.config, redis=hq.gateway.redis_url)
        async with Redis.from_url(hq.config.redis) as redis:
            with monkeypatch.context() as patched:
                patched.setattr(redis_sync, "sync_file", fail)
                await redis.lpush(keys.LOCAL_REQUESTS, '{"dst":"hq","cmd":"order","json":1,"keep":604800}')
                assert "Input/output error" in (await comes(hq, "disk_stalled")).cause
            await eventually(lambda: "disk_stalled" in hq.codes(), equals=False)
            await eventually(lambda: redis.llen(keys.command_list("order")), equals=1)


async def fill_and_free(disk, folder):
    (other := disk / "other").write_bytes(bytes(116 * 2**20))
    async with AsyncExitStack() as stack:
        [hq] = await sites(Network(folder, stack), "hq")
        await restart(hq, redis="embedded:socket", data=disk / "data")
        hq.config = replace(hq.config, redis=hq.gateway.redis_url)
        await comes(hq, "disk_low")
        async with Redis.from_url(hq.config.redis) as redis:
            with suppress(ResponseError):
                while await redis.lpush("photos", os.urandom(200_000)):
                    await asyncio.sleep(0.1)
        await comes(hq, "disk_exhausted")
        other.unlink()
        await healthy(hq)


if __name__ == "__main__":
    asyncio.run(fill_and_free(*map(Path, sys.argv[1:])))

"""A service can drain a backlog that has filled its disk."""

import pytest

from rmb_peer.sdk.leasing import _FINISH
from tests.support.services import valkey


@pytest.mark.slow
async def test_finishing_a_request_does_not_write_it_to_disk_again(tmp_path):
    requests = [letter * 100_000 for letter in (b"a", b"b", b"c")]
    async with valkey(tmp_path) as (_, client):
        await client.config_set("appendfsync", "always")
        await client.rpush("lease", *requests)
        await client.config_set("maxmemory", 1)
        assert await client.eval(_FINISH.source, 3, "lease", "replies", "dead", requests[1], "{}", "", "", "queue") == 1
        assert await client.lrange("lease", 0, -1) == requests[::2]
        assert (await client.info("persistence"))["aof_current_size"] < 302_000

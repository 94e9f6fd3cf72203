"""The embedded S3 server: data survives, and a server left behind makes room."""

import signal

import pytest

from rmb_peer.embedded.seaweed import EmbeddedSeaweed
from tests.support.s3 import contents, s3_server, s3_store


@pytest.mark.release
async def test_a_server_left_behind_makes_room_and_leaves_its_data(tmp_path):
    """A program that was killed leaves its server; the next one takes the folder over, with all that was stored."""
    left = await EmbeddedSeaweed.start(tmp_path)
    assert left.pid is not None
    async with s3_store(left, "kept") as store:
        await store.put("kept", "small", b"one")
        await store.put("kept", "large", bytes(3 << 20))
    left._lock.close()  # as the end of its program does
    async with s3_server(tmp_path) as server, s3_store(server) as store:
        assert server.pid != left.pid
        assert {key: len(data) for key, data in (await contents(store, "kept")).items()} == {
            "small": 3,
            "large": 3 << 20,
        }
    await left._process.wait()  # it is a child of ours here
    assert left._process.returncode in (0, -signal.SIGTERM, -signal.SIGKILL)

"""A server that sends an error and closes the connection: every client, and both programs, show that error."""

import asyncio
import fcntl
import socket
import struct
import subprocess
import sys

import pytest
from redis.exceptions import RedisError

from rmb_peer.embedded.valkey import _binary
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.errors import reason_of
from rmb_peer.store.library import open_redis, open_synchronous_redis
from tests.support import own_network
from tests.support.ports import server_port
from tests.support.processes import ROOT, background, environment
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until

REMOTE = "192.0.2.1"
"""An address of the test's own network namespace that the server does not take for its own machine."""


async def reasons(place):
    """The handshake differs with the URL, and it depends on timing whether a write or a read fails."""
    found = set()
    for url in [f"redis://{place}", f"redis://:secret@{place}/1", f"redis://{place}/1?protocol=2"] * 3:
        async with open_redis(url) as library:
            own = StoreClient(StoreAddress.of(library))
            with open_synchronous_redis(url, answer_s_max=PATIENCE_S) as blocking:
                for call in (library.ping(), own.call(("PING",)), asyncio.to_thread(blocking.ping)):
                    with pytest.raises(RedisError) as raised:
                        await call
                    found.add(reason_of(raised.value))
            await own.close()
    return found


@pytest.mark.slow
async def test_too_many_clients(tmp_path):
    async with valkey(tmp_path, port := server_port()) as (_, redis):
        await redis.config_set("maxclients", 1)
        (reason,) = await reasons(f"127.0.0.1:{port}")
    assert "max number of clients reached: raise" in reason


@pytest.mark.release
def test_protected_mode(tmp_path):
    if not own_network.is_possible():
        pytest.skip("this machine gives no network namespace (unshare --net)")
    words = own_network.command(sys.executable, "-m", "tests.store.test_refusals", str(tmp_path))
    ended = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False, timeout=10 * PATIENCE_S)
    assert ended.returncode == 0, ended.stderr


async def in_protected_mode(folder):
    with socket.socket() as one:  # SIOCSIFADDR
        fcntl.ioctl(one, 0x8916, struct.pack("16sH2x4s16x", b"lo:1", socket.AF_INET, socket.inet_aton(REMOTE)))

    def listens():
        with socket.socket() as one:
            return one.connect_ex((REMOTE, 6379)) == 0

    def start(*words):
        return asyncio.create_subprocess_exec(*words, cwd=folder, env=environment(), stderr=subprocess.PIPE)

    async with background(await start(_binary())):
        await until(listens)
        (reason,) = await reasons(f"{REMOTE}:6379")
        assert "protected mode" in reason
        assert "requirepass" in reason
        for words in (("relay",), ("rmb_peer", "--mnemonic", "0x" + "1" * 64)):
            async with background(await start(sys.executable, "-m", *words, "--redis", f"redis://{REMOTE}/1")) as one:
                said = ""
                while reason not in said:
                    line = await asyncio.wait_for(one.stderr.readline(), PATIENCE_S)
                    assert line, said
                    said += line.decode()


if __name__ == "__main__":
    asyncio.run(in_protected_mode(sys.argv[1]))

"""A Redis without a gateway, to which a test gives the jobs itself, and a host name that only some programs see."""

import json
import shlex
import socket
import subprocess
import time
from contextlib import asynccontextmanager, contextmanager

import pytest

from rmb_peer.protocol.address import Address
from rmb_peer.queues import keys
from rmb_peer.queues.codec.messages import incoming_request
from rmb_peer.queues.leasing.lease_upkeep import publish_script
from tests.support.replicated import replicated
from tests.support.waiting import NEVER_S


@asynccontextmanager
async def own_redis(bench, replicas=0, settings=()):
    async with replicated(bench.new_path(), replicas, settings=settings) as servers:
        await publish_script(servers.primary.client)
        yield servers


async def give_job(redis, name, life_s=NEVER_S, *, one_way=False, **fields):
    payload = json.dumps({"id": name, "do": "json", "value": name} | fields, default=str).encode()
    head = {"uid": name, "source": Address(7), "command": "work", "tags": None, "schema": "application/json"}
    entry = incoming_request(
        **head, payload=payload, expiration_s=int(life_s), timestamp_s=int(time.time()), one_way=one_way
    )
    await redis.lpush("msgbus.work", entry)


async def succeeded(redis):
    """The names of the jobs that have a result, the oldest first."""
    responses = map(json.loads, reversed(await redis.lrange(keys.LOCAL_REPLIES, 0, -1)))
    return [one["ref"] for one in responses if not one.get("err")]


class HostName:
    """`redis.test`, for the programs that are started behind `prefix`."""

    def __init__(self, bench, *addresses):
        self._file = bench.new_path()
        self.lead_to(*addresses)
        mount = ["unshare", "-rm", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(self._file)]
        self.prefix = shlex.join([*mount, "env", "RESOLV_MULTI=on"])
        if subprocess.run(["sh", "-c", f"{self.prefix} true"], capture_output=True, check=False).returncode:
            pytest.skip("needs a mount namespace")

    def lead_to(self, *addresses):
        lines = [f"127.0.0.1 localhost {socket.gethostname()}", *(f"{one} redis.test" for one in addresses)]
        self._file.write_text("\n".join(lines) + "\n")


@contextmanager
def dead_host(host, port=0):
    """Yield a port that ignores attempts to connect, because its backlog is full."""
    with socket.create_server((host, port), backlog=0) as listener, socket.create_connection(listener.getsockname()):
        yield listener.getsockname()[1]

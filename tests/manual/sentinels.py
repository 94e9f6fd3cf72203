"""The Redis servers and Sentinels of high-availability.md, and its planned failover."""

import asyncio
import itertools
import os
import signal
from contextlib import suppress

from redis.asyncio import Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import RedisError

from tests.manual.placeholders import OTHER_HOST
from tests.manual.situations import valkey
from tests.manual.world import HOME
from tests.support.waiting import until

HOSTS = [f"{OTHER_HOST}{number}" for number in (1, 2, 3)]
ROLES = [f"sentinel {host}" for host in HOSTS]


def client(host):
    return Redis(host=host, password="PASSWORD", retry=Retry(NoBackoff(), 0), socket_timeout=None)


async def start_servers(reader, code):
    flags = [f"--{line}" for line in (*code.splitlines(), "repl-diskless-sync-delay 0")]
    for host in HOSTS:
        await valkey(reader, host, *flags, f"--replicaof {HOSTS[0]} 6379" * (host != HOSTS[0]))
    for host in HOSTS[1:]:
        await reader.terminals[host].until("Finished with success")


async def start_sentinels(reader, code):
    for host, role in zip(HOSTS, ROLES, strict=True):
        settings = f"bind {host}\nbind-source-addr {host}\nport 26379\n{reader.substitute(code)}"
        path = reader.write(f"sentinel-{host}.conf", settings)
        await reader.start(role, f"valkey-server {path} --sentinel", "+slave")
        async with Redis(host=host, port=26379) as sentinel:  # a busy machine must not suspend it
            await sentinel.execute_command("SENTINEL", "DEBUG", "tilt-trigger", 600_000, "tilt-period", 1)
    for role in ROLES:
        await until(lambda role=role: reader.terminals[role].output.count("+sentinel ") >= 2)


async def plan_a_failover(reader):
    """A client that sends no WAIT loses no acknowledged push, and the gateway goes on."""
    acknowledged = set()

    async def push(redis):
        with suppress(RedisError):
            for number in itertools.count():
                await redis.lpush("pushes", number)
                acknowledged.add(b"%d" % number)

    async with client(HOSTS[0]) as old:
        process_id = (await old.info("server"))["process_id"]
        pushing = asyncio.create_task(push(old))
        await until(lambda: len(acknowledged) > 10)
        os.kill(process_id, signal.SIGTERM)
        await until(pushing.done)
    await reader.terminals["gateway"].until("Redis has a new primary")
    await reader.repeat(f"rmb-peer call {HOME} rmb.version '' --timeout 10 --config example.toml")
    for host in HOSTS[1:]:
        async with client(host) as redis:
            if (await redis.info("replication"))["role"] == "master":
                acknowledged -= set(await redis.lrange("pushes", 0, -1))
    assert not acknowledged

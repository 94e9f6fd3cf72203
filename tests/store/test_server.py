"""What a store tells of itself, on a real one and in the answers of others."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from redis import exceptions

from rmb_peer.store.advice import eviction_problem
from rmb_peer.store.server import StoreServer, server_when_ready
from tests.store.test_client import client_of, commands, scripted
from tests.support.services import valkey

HELLO = b"*4\r\n$7\r\nversion\r\n$6\r\n%b\r\n$4\r\nmode\r\n$10\r\n%b\r\n"
REFUSED = b"-ERR unknown command\r\n"


async def told(*answers: bytes) -> StoreServer:
    """What is understood of the answers to PING, HELLO and INFO."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        given = iter(answers)
        async for _ in commands(reader):
            writer.write(next(given))

    async with scripted(answer) as port, client_of(f"redis://127.0.0.1:{port}") as client:
        return await server_when_ready(client)


def info(text: str) -> bytes:
    body = text.replace("\n", "\r\n").encode()
    return b"$%d\r\n%b\r\n" % (len(body), body)


@pytest.fixture
async def admin(tmp_path: Path) -> AsyncIterator[tuple[str, Any]]:
    async with valkey(tmp_path, port=0) as (server, redis):
        yield server.url, redis


async def test_a_real_one(admin: tuple[str, Any]) -> None:
    """It can be used, and keeps everything, until its operator says otherwise."""
    url, redis = admin
    async with client_of(url) as client:
        server = await server_when_ready(client)
        assert (server.too_old, server.is_cluster, server.eviction) == (None, False, None)
        await redis.config_set("maxmemory", "100mb")
        await redis.config_set("maxmemory-policy", "volatile-lru")
        assert "volatile-lru" in str((await server_when_ready(client)).eviction)


async def test_few_rights_are_enough(admin: tuple[str, Any]) -> None:
    """Without INFO, HELLO still tells version and mode; without both nothing is known, and nothing refused."""
    url, redis = admin
    await redis.execute_command("ACL", "SETUSER", "few", "on", ">x", "~*", "+@all", "-@dangerous")
    await redis.execute_command("ACL", "SETUSER", "fewer", "on", ">x", "~*", "+set")
    for user in ("few", "fewer"):
        async with client_of(url.replace("://", f"://{user}:x@")) as client:
            server = await server_when_ready(client)
        assert (server.too_old, server.is_cluster) == (None, False)
        assert bool(server.version)


async def test_others() -> None:
    """An old version, a cluster, and a server that says nothing about itself."""
    old = await told(b"+PONG\r\n", HELLO % (b"6.0.16", b"standalone"), REFUSED)
    assert "Redis 6.0.16" in str(old.too_old) and "6.2" in str(old.too_old)
    older = await told(b"+PONG\r\n", REFUSED, info("# Server\nredis_version:5.0.7\n"))
    assert "Redis 5.0.7" in str(older.too_old)
    assert (await told(b"+PONG\r\n", HELLO.replace(b"$10", b"$7") % (b"7.2.60", b"cluster"), REFUSED)).is_cluster
    assert (await told(b"+PONG\r\n", REFUSED, info("cluster_enabled:1\nredis_version:7.0.0\n"))).is_cluster
    assert await told(b"+PONG\r\n", REFUSED, REFUSED) == StoreServer()


@pytest.mark.parametrize("reason", [b"LOADING Redis is loading", b"MASTERDOWN Link", b"MISCONF Errors writing"])
async def test_it_is_waited_for(reason: bytes, caplog: pytest.LogCaptureFixture) -> None:
    """After a reboot a store reads its file for a while; that is said once."""
    left = 6

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal left
        async for _ in commands(reader):
            left -= 1
            writer.write(b"-%b\r\n" % reason if left >= 0 else b"+PONG\r\n")

    async with scripted(answer) as port, client_of(f"redis://127.0.0.1:{port}") as client:
        assert await server_when_ready(client) == StoreServer()
    assert caplog.text.count("Redis is not ready, waiting for it") == 1


async def test_a_refused_login_is_an_error(admin: tuple[str, Any]) -> None:
    """Waiting would not help."""
    url, redis = admin
    await redis.config_set("requirepass", "right")
    async with client_of(url) as client:
        with pytest.raises(exceptions.AuthenticationError):
            await server_when_ready(client)


@pytest.mark.parametrize(
    ("memory", "evicts"),
    [
        ({}, False),
        ({"maxmemory": 0, "maxmemory_policy": "allkeys-lru"}, False),
        ({"maxmemory": "0", "maxmemory_policy": "allkeys-lru"}, False),
        ({"maxmemory": 1, "maxmemory_policy": "noeviction"}, False),
        ({"maxmemory": 1, "maxmemory_policy": "volatile-ttl"}, True),
        ({"maxmemory": "1", "maxmemory_policy": "allkeys-random"}, True),
    ],
)
def test_eviction(memory: dict[str, Any], evicts: bool) -> None:
    """Only a limit with another policy than noeviction throws anything away."""
    assert bool(eviction_problem(memory)) == evicts

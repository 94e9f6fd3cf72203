"""Opening the store of a gateway: each that cannot be used is explained in one sentence."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from rmb_peer.protocol.errors import OtherError
from rmb_peer.queues.database import connection
from rmb_peer.queues.database.connection import connect
from tests.store.test_client import commands, scripted
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S


async def test_a_password_that_is_missing_or_wrong(tmp_path: Path) -> None:
    """Neither is a store that is away, and no part of a password is shown."""
    async with valkey(tmp_path, port=0) as (server, redis):
        admin: Any = redis
        await admin.config_set("requirepass", "right")
        with pytest.raises(
            OtherError, match=r"cannot use Redis at redis://127.*requires a password, as in redis://:PASS"
        ):
            await connect(server.url)
        with pytest.raises(OtherError, match="rejects the user name or password") as refused:
            await connect(server.url.replace("://", "://gate:s3#cret@"))
        assert "s3" not in str(refused.value)
        await (await connect(server.url.replace("://", "://:right@"))).aclose()


async def test_a_database_that_does_not_exist(tmp_path: Path) -> None:
    """The reason is that of the server."""
    async with valkey(tmp_path, port=0) as (server, _):
        with pytest.raises(OtherError, match="DB index is out of range"):
            await connect(f"{server.url}/99", "name")


async def test_a_store_that_may_throw_messages_away(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Its operator is warned."""
    async with valkey(tmp_path, port=0) as (server, redis):
        admin: Any = redis
        await admin.config_set("maxmemory", "100mb")
        await admin.config_set("maxmemory-policy", "allkeys-lru")
        await (await connect(server.url)).aclose()
    assert "Redis may evict messages when memory is full: maxmemory-policy is allkeys-lru" in caplog.text


@pytest.mark.parametrize(
    ("version", "mode", "reason"),
    [("6.0.16", "standalone", "it is Redis 6.0.16, .* use Redis 6.2 or later"), ("7.2.4", "cluster", "cluster mode")],
)
async def test_a_server_that_cannot_do_it(version: str, mode: str, reason: str) -> None:
    """Ubuntu 22.04 has Redis 6.0, and some hosts offer clusters only."""
    hello = "*4\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in ("version", version, "mode", mode))

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async for command in commands(reader):
            writer.write(hello.encode() if command[0] == b"HELLO" else b"+OK\r\n")

    async with scripted(answer) as port:
        with pytest.raises(OtherError, match=reason):
            await connect(f"redis://127.0.0.1:{port}")


async def test_something_that_does_not_answer_is_no_store(monkeypatch: pytest.MonkeyPatch) -> None:
    """A port that accepts connections and says nothing is an error, not an endless wait."""
    monkeypatch.setattr(connection, "ANSWER_S_MAX", 0.1)
    ended = asyncio.Event()

    async def say_nothing(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        ended.set()

    async with scripted(say_nothing) as port, asyncio.timeout(PATIENCE_S):
        with pytest.raises(ConnectionError, match="does not respond"):
            await connect(f"redis://127.0.0.1:{port}")
        await ended.wait()

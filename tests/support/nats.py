"""A real NATS server with JetStream, and a connection of a bridge to it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from rmb_peer.bridges.nats.connection import JetStreamRefused, NatsConnection
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.nats.stream import nanoseconds
from rmb_peer.embedded.nats import EmbeddedNats
from tests.support.waiting import PATIENCE_S


@asynccontextmanager
async def connected(login: NatsLogin) -> AsyncIterator[NatsConnection]:
    """A connection that is up."""
    connection = NatsConnection(login)
    running = asyncio.create_task(connection.run())
    try:
        async with asyncio.timeout(PATIENCE_S):
            await connection.up.wait()
        yield connection
    finally:
        running.cancel()
        with suppress(asyncio.CancelledError):
            await running


@asynccontextmanager
async def nats_server(folder: Path, settings: str = "", domain: str = "") -> AsyncIterator[EmbeddedNats]:
    """A server on a free port of loopback; `domain` tells its JetStream from that of a linked one."""
    server = await EmbeddedNats.start(folder, settings=settings, domain=domain)
    try:
        yield server
    finally:
        await server.stop()


async def make_stream(connection: NatsConnection, name: str, *subjects: str, **config: object) -> None:
    """A stream in files unless `config` says otherwise.

    NATS removes a deleted stream's files late. So the next creation can fail, or inherit the deleted stream's messages.
    """
    request = {"name": name, "subjects": list(subjects), "storage": "file"} | config
    for _ in range(5):
        try:
            info = await connection.api(f"STREAM.CREATE.{name}", request)
        except JetStreamRefused as error:
            if "error creating store" not in str(error):
                raise
            continue
        if not _has_inherited(info):
            return
        await connection.api(f"STREAM.DELETE.{name}")
    raise AssertionError(f"NATS does not create a new stream {name}")


def _has_inherited(info: dict) -> bool:
    """Whether a stream's last message is older than the stream. The copies in a mirror keep their times."""
    is_copy = "mirror" in info["config"] or "sources" in info["config"]
    return not is_copy and 0 < nanoseconds(info["state"]["last_ts"]) < nanoseconds(info["created"])

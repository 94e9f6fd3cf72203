"""A real NATS server with JetStream, and a connection of a bridge to it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from rmb_peer.bridges.nats.connection import JetStreamRefused, NatsConnection
from rmb_peer.bridges.nats.login import NatsLogin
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
    """A stream in files unless `config` says otherwise."""
    request = {"name": name, "subjects": list(subjects), "storage": "file"} | config
    for attempts_left in (2, 1, 0):
        try:
            await connection.api(f"STREAM.CREATE.{name}", request)
            return
        except JetStreamRefused as error:  # after the last stream's deletion, NATS removes two directories late
            if "error creating store" not in str(error) or not attempts_left:
                raise

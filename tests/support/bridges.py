"""Bridges on real NATS servers that ask each other directly, without relays."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

from nacl.signing import SigningKey

from rmb_peer.bridges.configuration.subscription import CopyOptions, Publication
from rmb_peer.bridges.core.records import Record, from_stored
from rmb_peer.bridges.messages.message_server import MessageServer
from rmb_peer.bridges.messages.subscriber import Follower, Subscription
from rmb_peer.bridges.nats.connection import NatsConnection, NatsUnavailable
from rmb_peer.bridges.nats.cursor import Cursor, StreamMessage
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.nats.target import Target
from rmb_peer.bridges.state.positions import FilePositions
from rmb_peer.embedded.nats import EmbeddedNats
from rmb_peer.protocol.errors import NoAnswer, PeerError, RefusedByRelay
from tests.support.nats import connected, nats_server
from tests.support.waiting import PATIENCE_S

NETWORK = "tests"


def new_follower(subscription, ask, target, positions, **options) -> Follower:
    """The only subscription to its author, who has had no other key."""
    alone = {"accepts_key": lambda _: asyncio.sleep(0, False)}
    return Follower(NETWORK, subscription, ask, target, positions, time.time, {}, **alone, **options)


def new_server(key, connection, publications, followers=(), **options) -> MessageServer:
    """A server without guests, which stores nothing."""
    return MessageServer(
        NETWORK, key, connection, publications, followers, is_guest=lambda _: False, positions=None, **options
    )


class Side:
    """One cluster: a NATS server, what it publishes, what it follows."""

    def __init__(self, twin: int, server: EmbeddedNats, connection: NatsConnection, folder: Path) -> None:
        self.twin, self.nats, self.connection, self.folder = twin, server, connection, folder
        self.key = SigningKey(bytes([twin]) * 32)
        self.author = bytes(self.key.verify_key)
        self.server: MessageServer | None = None
        self.sides: dict[int, Side] = {}
        self.reachable = True
        self.asked = 0

    def publish(self, *publications: Publication, followers=()) -> MessageServer:
        self.server = new_server(self.key, self.connection, publications, followers)
        return self.server

    async def ask(self, twin: int, command: str, payload: bytes, timeout_s: float) -> bytes:
        """As through relays: an error or silence when the other side is away."""
        self.asked += 1
        other = self.sides[twin]
        if not other.reachable or other.server is None:
            await asyncio.sleep(0.05)
            raise NoAnswer(twin, int(timeout_s))
        try:
            return await other.server.answer(self.twin, payload)
        except PeerError as error:
            raise RefusedByRelay(error.code, str(error)) from None

    @asynccontextmanager
    async def following(
        self, other: "Side", subject: str, also: tuple[int, ...] = (), readers=frozenset(), **options
    ) -> AsyncIterator[Follower]:
        """Follow another side's subjects; leaving is a crash: nothing is said or saved."""
        follower = new_follower(
            Subscription(other.author, (other.twin, *also), subject, readers, options=CopyOptions(**options)),
            self.ask,
            Target(self.connection),
            FilePositions(self.folder / "positions.json"),
        )
        running = asyncio.create_task(follower.run())
        try:
            yield follower
        finally:
            running.cancel()
            with suppress(asyncio.CancelledError):
                await running

    async def say(self, subject: str, payload: bytes = b"") -> None:
        client = await self.connection.client()
        await client.publish(subject, payload)
        await client.flush()

    async def stored(self, stream: str) -> list[StreamMessage]:
        """All messages of a stream of this side."""
        cursor = Cursor(self.connection, stream, (), 0)
        await cursor.open()
        found = []
        while messages := await cursor.read(1 << 22, 0):
            found += messages
        await cursor.close()
        return found

    async def records(self, stream: str) -> list[Record]:
        """Those that a bridge has stored."""
        found = [from_stored(one.subject, one.headers, one.payload) for one in await self.stored(stream)]
        return [one[0] for one in found if one is not None]

    async def until_stored(self, stream: str, count: int, timeout_s: float = PATIENCE_S) -> None:
        """Wait until a stream holds so many messages."""
        async with asyncio.timeout(timeout_s):
            while await self._count(stream) < count:
                await asyncio.sleep(0.01)  # polls a real server

    async def _count(self, stream: str) -> int:
        try:
            return int((await self.connection.api(f"STREAM.INFO.{stream}"))["state"]["messages"])
        except NatsUnavailable:
            return 0  # it is being killed


@asynccontextmanager
async def sides(folder: Path, count: int = 2) -> AsyncIterator[list[Side]]:
    """So many clusters that reach each other, with twins 1, 2, …"""
    async with AsyncExitStack() as stack:
        made = []
        for twin in range(1, count + 1):
            home = folder / str(twin)
            server = await stack.enter_async_context(nats_server(home))
            connection = await stack.enter_async_context(connected(NatsLogin((server.url,))))
            made.append(Side(twin, server, connection, home))
        for side in made:
            side.sides = {other.twin: other for other in made}
        yield made

"""The bridge demo of `rmb-peer dev`: NATS, S3 and a bridge on each side, replicating a message and an object."""

import asyncio
import json
import time
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from rmb_peer.commands.demo.network import READY_S_MAX, Network, PartInfo
from rmb_peer.embedded.nats import EmbeddedNats
from rmb_peer.embedded.seaweed import ACCESS_KEY, EmbeddedSeaweed

if TYPE_CHECKING:
    from rmb_peer.bridges.nats.connection import NatsConnection
    from rmb_peer.bridges.s3.store import S3Store

STREAM = "DEMO"
SUBJECT = "demo.hello"
FILTER = "demo.>"
BUCKET = "demo"
KEY = "hello.txt"
CONTENT = b"hello from side A\n"
CROSSING_S_MAX = 30.0


@dataclass
class BridgeDemoResult:
    """Addresses and timings from the bridge demo.

    Attributes:
        nats_urls: the NATS servers of sides A and B.
        steps: milliseconds since the first message was published, and a description of each step.
        again_ms: latency of a second message, published after the first arrived.
        s3_urls: the S3 servers of sides A and B.
        object_ms: time until an object appeared in side B's bucket.
        settings: the text of each bridge's configuration file, by path. It includes the key of that side's S3 server.
    """

    nats_urls: list[str]
    steps: list[tuple[float, str]] = field(default_factory=list)
    again_ms: float = 0.0
    s3_urls: list[str] = field(default_factory=list)
    object_ms: float = 0.0
    settings: dict[str, str] = field(default_factory=dict)


async def bridge_sides(
    stack: AsyncExitStack, network: Network, folder: Path, relay_url: str, key_type: str
) -> BridgeDemoResult:
    """Start NATS, an S3 server and a bridge at both demo sites, and send two messages and an object from A to B.

    Raises:
        PartFailed: a bridge did not start.
        EmbeddedServerFailed: a server is not installed, or did not start.
        TimeoutError: the message or the object did not arrive.
    """
    from rmb_peer.bridges.nats.connection import NatsConnection
    from rmb_peer.bridges.nats.login import NatsLogin

    connections: list[NatsConnection] = []
    urls = []
    settings = {}
    stores = await _stores(stack, network, folder)
    offers = f'[[bridge.publish.subjects]]\nsubject = "{FILTER}"\nstream = "{STREAM}"\nreaders = [{network.twins[1]}]\n'
    offers += f'[[bridge.publish.buckets]]\nbucket = "{BUCKET}"\nreaders = [{network.twins[1]}]\n'
    wants = f'[[bridge.subscribe.subjects]]\nsubject = "{FILTER}"\nstream = "{STREAM}"\ntwin = {network.twins[0]}\n'
    wants += f'[[bridge.subscribe.buckets]]\nbucket = "{BUCKET}"\ntwin = {network.twins[0]}\ntrash-days = 30\n'
    for number, (side, entries) in enumerate((("a", offers), ("b", wants))):
        server = await EmbeddedNats.start(folder / f"nats-{side}")
        stack.push_async_callback(server.stop)
        urls.append(server.url)
        network.parts.append(
            PartInfo(f"nats-{side}", server.pid or 0, server.url, None, f"NATS of side {side.upper()}")
        )
        connection = NatsConnection(NatsLogin((server.url,)))
        running = asyncio.create_task(connection.run())
        stack.callback(running.cancel)
        async with asyncio.timeout(READY_S_MAX):
            await connection.up.wait()
        await connection.api(f"STREAM.CREATE.{STREAM}", {"name": STREAM, "subjects": [FILTER]})
        connections.append(connection)
        file = folder / f"bridge-{side}.toml"
        login = stores[number].login
        file.touch(mode=0o600)
        settings[str(file)] = (
            f'relay = "{relay_url}"\nredis = "{network.redis_urls[number]}"\ndata = "{folder / f"bridge-{side}"}"\n'
            f'key-type = "{key_type}"\n[bridge.nats]\nserver = "{server.url}"\n'
            f'[bridge.s3]\nendpoint = "{login.endpoint}"\naccess-key = "{login.access_key}"\n'
            f'secret-key = "{login.secret_key}"\npoll-s = 1\n{entries}'
        )
        file.write_text(settings[str(file)], encoding="utf-8")
        words = ["rmb_peer", "bridge", "--config", str(file), "--log-format", "json"]
        part = await network.add(stack, f"bridge-{side}", words, folder, network.secrets[number])
        await part.until("bridge runs", READY_S_MAX)
        twin = network.twins[number]
        network.parts.append(PartInfo(f"bridge-{side}", part.pid, relay_url, twin, f"bridge of side {side.upper()}"))
    crossing = BridgeDemoResult(urls, settings=settings)
    await _cross(crossing, connections[0], connections[1], 1)
    began = time.monotonic()
    await _cross(BridgeDemoResult([]), connections[0], connections[1], 2)
    crossing.again_ms = (time.monotonic() - began) * 1000
    crossing.s3_urls = [str(store.login.endpoint) for store in stores]
    crossing.object_ms = await _cross_object(*stores)
    return crossing


async def _stores(stack: AsyncExitStack, network: Network, folder: Path) -> "list[S3Store]":
    """Start an S3 server with a bucket on each side, and return their clients."""
    from rmb_peer.bridges.s3.login import S3Login
    from rmb_peer.bridges.s3.store import S3Store

    servers = await asyncio.gather(*(EmbeddedSeaweed.start(folder / f"s3-{side}") for side in "ab"))
    stores = []
    for side, server in zip("ab", servers, strict=True):
        stack.push_async_callback(server.stop)
        network.parts.append(PartInfo(f"s3-{side}", server.pid or 0, server.url, None, f"S3 of side {side.upper()}"))
        store = S3Store(S3Login(server.url, access_key=ACCESS_KEY, secret_key=server.secret_key))
        stack.push_async_callback(store.close)
        await store.make_bucket(BUCKET)
        stores.append(store)
    return stores


async def _cross_object(a: "S3Store", b: "S3Store") -> float:
    """Put an object into A's bucket, wait for it in B's, and return the elapsed milliseconds."""
    from rmb_peer.bridges.s3.store import ObjectGone

    began = time.monotonic()
    await a.put(BUCKET, KEY, CONTENT, (("content-type", "text/plain"),))
    async with asyncio.timeout(CROSSING_S_MAX):
        while True:
            try:
                await b.head(BUCKET, KEY)
                return (time.monotonic() - began) * 1000
            except ObjectGone:
                await asyncio.sleep(0.02)


async def _cross(crossing: BridgeDemoResult, a: "NatsConnection", b: "NatsConnection", count: int) -> None:
    """Publish a message on the NATS server `a`, and wait until the bridges have replicated it to the server `b`.

    The timed steps are recorded in `crossing`. `count` is the sequence number that the message will have on `b`.
    """
    from rmb_peer.bridges.nats.cursor import Cursor

    cursor = Cursor(b, STREAM, (), count - 1)
    await cursor.open()
    began = time.monotonic()

    def note(what: str) -> None:
        crossing.steps.append(((time.monotonic() - began) * 1000, what))

    stored = json.loads((await a.request(SUBJECT, b"hello from side A")).data)
    note(f"stored as number {stored['seq']} in the stream {STREAM} of side A")
    async with asyncio.timeout(CROSSING_S_MAX):
        while not (arrived := await cursor.read(1, 1.0)):
            pass
    note(f"stored in the stream {STREAM} of side B: {arrived[0].payload.decode()!r} on {arrived[0].subject}")
    headers = {name.decode(): value.decode() for name, value in arrived[0].headers}
    note(f"signed by its publisher {headers['X-Rhio-PublicKey'][:16]}…, according to its headers")
    await cursor.close()

"""Two whole clusters as real programs: S3, NATS and a bridge in each, a relay and a direct link between them.

They use the package `iroh`, so they start only in a network of their own (`own_network.py`).
"""

import asyncio
import os
import struct
import sys
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

import aiohttp
from blake3 import blake3

from rmb_peer.bridges.core.parts import PART_BYTES, pieces
from rmb_peer.bridges.s3.store import CONNECTIONS, S3Store
from tests.support import own_network
from tests.support.bridge_programs import make_identity, two_clusters
from tests.support.s3 import s3_server, s3_store

STREAM, SUBJECT = "PLANT", "plant.a"
PATIENCE_S = 3600.0
STAMP = struct.Struct(">Qd")
"""The beginning of a message: its number, and when it was sent."""


class Cluster:
    """Twin 1, which publishes, or twin 2, which subscribes."""

    def __init__(self, side, relay, s3, store, http):
        self.side, self.relay, self.s3, self.store, self._http = side, relay, s3, store, http
        self._address = f"127.0.0.1:{3000 + side.twin}"  # below the ports that the system hands out
        self.process = None

    def configure(self, *buckets, more="", endpoint=None):
        """Share the subjects and these buckets; `more` is said of the last one."""
        what, who = ("publish", "readers = [2]") if self.side.twin == 1 else ("subscribe", "twin = 1")
        (self.side.folder / "gateway.toml").write_text(
            f'relay = "{self.relay.url}"\nmnemonic-file = "me"\nredis = "embedded"\n'
            f'[bridge]\nhttp = "{self._address}"\ndirect-listen = ":0"\n'
            f'[bridge.nats]\nserver = "{self.side.nats.url}"\n'
            f'[bridge.s3]\nendpoint = "{endpoint or self.s3.url}"\npoll-s = 1\n'
            f'access-key = "embedded"\nsecret-key = "{self.s3.secret_key}"\n'
            f'[[bridge.{what}.subjects]]\nsubject = "plant.>"\nstream = "{STREAM}"\n{who}\n'
            + "".join(f'[[bridge.{what}.buckets]]\nbucket = "{bucket}"\n{who}\n' for bucket in buckets)
            + more
        )

    async def start(self):
        """Start the bridge; the answer is the seconds until `/health` answers."""
        began = time.monotonic()
        with (self.side.folder / "log").open("a") as log:
            self.process = await asyncio.create_subprocess_exec(
                sys.executable, "-m", "rmb_peer", "bridge", "--config", "gateway.toml", cwd=self.side.folder, stderr=log
            )
        await self.health()
        return time.monotonic() - began

    async def kill(self):
        """End the bridge as a crash would."""
        if self.process is not None and self.process.returncode is None:
            self.process.kill()
            await self.process.wait()

    async def restart(self):
        await self.kill()
        await self.start()

    async def health(self):
        """The document of `/health`; waits while the bridge starts."""
        while True:
            assert self.process.returncode is None, (self.side.folder / "log").read_text()[-4000:]
            with suppress(aiohttp.ClientConnectionError):
                async with self._http.get(f"http://{self._address}/health") as answer:
                    return await answer.json()
            await asyncio.sleep(0.05)

    async def until(self, bucket, condition, every_s=0.05):
        """Wait until `/health` says this of a bucket; the answer is the time."""
        async with asyncio.timeout(PATIENCE_S):
            while True:
                stores = (await self.health())["stores"]
                for one in stores["published"] + stores["subscribed"]:
                    if one.get("bucket", one.get("remote_bucket")) == bucket and condition(one):
                        return time.monotonic()
                await asyncio.sleep(every_s)

    @property
    def peak_mib(self):
        """The most memory that the bridge has had since its start."""
        lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) / 1024 for line in lines if line.startswith("VmHWM"))


@asynccontextmanager
async def clusters(folder: Path, *buckets: str) -> AsyncIterator[list[Cluster]]:
    """Both, each with these buckets; their bridges are neither configured nor started."""
    assert own_network.is_alone(), "this is the network of the machine"
    async with AsyncExitStack() as stack:
        relay, *sides = await stack.enter_async_context(two_clusters(folder))
        http = await stack.enter_async_context(aiohttp.ClientSession())
        servers = await asyncio.gather(*(stack.enter_async_context(s3_server(one.folder / "s3")) for one in sides))
        made = []
        for side, s3 in zip(sides, servers, strict=True):
            await make_identity(side, relay)
            made.append(Cluster(side, relay, s3, await stack.enter_async_context(s3_store(s3, *buckets)), http))
            stack.push_async_callback(made[-1].kill)
        yield made


async def put_large(store: S3Store, bucket: str, key: str, size: int, headers=()) -> bytes:
    """Store noise without holding it in memory; the answer is its hash."""
    noise, whole, parts = blake3(os.urandom(16)), blake3(), []
    upload = await store.begin_upload(bucket, key, headers)
    for number, (start, length) in enumerate(pieces(0, size, PART_BYTES), 1):
        data = noise.digest(length, seek=start)
        whole.update(data)
        parts.append(await store.upload_part(bucket, key, upload, number, data))
    await store.complete(bucket, key, upload, parts)
    return whole.digest()


async def put_small(store: S3Store, bucket: str, keys: Iterable[str], size: int) -> None:
    """Store other noise under each key."""
    left = iter(keys)

    async def work():
        for key in left:
            await store.put(bucket, key, os.urandom(size))

    await asyncio.gather(*(work() for _ in range(CONNECTIONS)))


async def hash_of(store: S3Store, bucket: str, key: str) -> bytes:
    """Of an object of any size."""
    version, _ = await store.head(bucket, key)
    whole = blake3()
    for start, length in pieces(0, version.size, PART_BYTES):
        whole.update(await store.read(bucket, key, version.etag, start, length))
    return whole.digest()


@asynccontextmanager
async def latencies(b: Cluster) -> AsyncIterator[list[float]]:
    """Seconds that each stamped message has taken to this cluster."""
    took_s = []

    async def heard(message):
        took_s.append(time.monotonic() - STAMP.unpack_from(message.data)[1])

    subscription = await (await b.side.connection.client()).subscribe(SUBJECT, cb=heard)
    try:
        yield took_s
    finally:
        await subscription.unsubscribe()

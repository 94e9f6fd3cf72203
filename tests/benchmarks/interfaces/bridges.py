"""The loads of the bridges, and the same work by a client of their servers. The servers' own time does not count."""

import asyncio
import os
import signal
from dataclasses import replace
from uuid import uuid4

import nats

from rmb_peer.bridges.s3.store import S3Store
from tests.benchmarks.interfaces.rig import Rig, check
from tests.benchmarks.readme_network import CALLER, RECEIVER
from tests.support.nats import nats_server
from tests.support.ports import server_port
from tests.support.s3 import login_of, s3_server, s3_store

POLL_S = 1
OFFER = f'[[bridge.publish.buckets]]\nbucket = "source"\nreaders = ["{CALLER}"]\nread-only = true\n'
WISH = (
    f'[[bridge.subscribe.buckets]]\ntwin = "{RECEIVER}"\nbucket = "source"\nlocal-bucket = "copy"\n'
    'trash-days = 30\nsmall-sidecars = false\nmax-delete = "100%"\n'
)


class Buckets:
    """The bridges and `distant` reach the server through a delayed line, and `near` directly."""

    @classmethod
    async def start(cls, rig: Rig) -> "Buckets":
        self, port = cls(), server_port()
        server = await rig.stack.enter_async_context(s3_server(rig.folder / "s3"))
        rig.network.uncounted.add(server.pid)
        self.near = await rig.stack.enter_async_context(s3_store(server, "source", "copy", "plain"))
        await rig.delay("127.0.0.1", port, server.port)
        login = replace(login_of(server), endpoint=f"http://127.0.0.1:{port}")
        self.distant = S3Store(login)
        rig.stack.push_async_callback(self.distant.close)
        table = f'[bridge.s3]\npoll-s = {POLL_S}\nendpoint = "{login.endpoint}"\n'
        table += f'access-key = "{login.access_key}"\nsecret-key = "{login.secret_key}"\n'
        self.publisher = await rig.bridge(rig.network.receiver, table + OFFER)
        await rig.bridge(rig.network.caller, table + WISH)
        rig.stack.callback(self.publisher.send_signal, signal.SIGCONT)
        await self.near.put("plain", "first", b"1")
        await self.near.put("source", "first", b"1")
        await self.until_copied("first")
        return self

    async def etags(self, bucket: str, prefix: str) -> dict[str, str]:
        return {key: one.etag async for page in self.near.pages(bucket, prefix) for key, one in page.items()}

    async def until_copied(self, prefix: str) -> None:
        source = await self.etags("source", prefix)
        while await self.etags("copy", prefix) != source:
            await asyncio.sleep(0.1)


async def _change(store: S3Store, bucket: str, action: str, objects: dict[str, bytes]) -> None:
    async def change(key: str, data: bytes) -> None:
        if action != "delete":
            await store.put(bucket, key + ".jpg" * (action == "rename"), data)
        if action != "add":
            await store.delete(bucket, key)

    await asyncio.gather(*(change(*one) for one in objects.items()))


async def objects(rig: Rig, action: str, count: int, size: int, bridged: bool):
    """Prepare to `add`, `rename` or `delete` objects, and return the part to time."""
    buckets, prefix = await rig.once(Buckets.start), f"{uuid4().hex}/"
    bucket = "source" if bridged else "plain"
    contents = {f"{prefix}{number}": os.urandom(size) for number in range(count)}
    if action != "add":
        await _change(buckets.near, bucket, "add", contents)

    async def directly() -> int:
        await _change(buckets.distant, bucket, action, contents)
        return count

    if not bridged:
        return directly
    await buckets.until_copied(prefix)
    before = await buckets.etags("copy", prefix)
    buckets.publisher.send_signal(signal.SIGSTOP)  # it then lists at once, and finds the whole change
    await asyncio.gather(_change(buckets.near, bucket, action, contents), asyncio.sleep(POLL_S))

    async def by_bridges() -> int:
        buckets.publisher.send_signal(signal.SIGCONT)
        await buckets.until_copied(prefix)
        if action == "delete":
            check({*before.values()} <= {*(await buckets.etags("copy", ".rhio/")).values()}, "trash")
        return count

    return by_bridges


async def _streams(rig: Rig):
    offer = f'[[bridge.publish.subjects]]\nreaders = ["{CALLER}"]\n'
    wish = f'[[bridge.subscribe.subjects]]\ntwin = "{RECEIVER}"\nheaders = "short"\n'
    connections = []
    for site, table in ((rig.network.receiver, offer), (rig.network.caller, wish)):
        server = await rig.stack.enter_async_context(nats_server(rig.folder / site.name))
        connections.append(connection := await nats.connect(server.url))
        rig.stack.push_async_callback(connection.close)
        for name in ("bridged", "plain"):
            await connection.jetstream().add_stream(name=name, subjects=[name])
        tables = f'[bridge.nats]\nserver = "{server.url}"\n{table}subject = "bridged"\nstream = "bridged"\n'
        await rig.bridge(site, tables)
    return connections


async def stream(rig: Rig, value: bytes, count: int, name: str) -> int:
    """Publish until the stream has everything: `plain` at the same site, `bridged` at the other."""
    source, far = await rig.once(_streams)
    target = (far if name == "bridged" else source).jetstream()
    total = (await target.stream_info(name)).state.messages + count
    for _ in range(count):
        await source.publish(name, value)
    while (stored := (await target.stream_info(name)).state.messages) < total:
        await asyncio.sleep(0.01)
    check(stored == total and (await target.get_msg(name, total)).data == value, "stream")
    return count

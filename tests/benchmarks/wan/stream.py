"""A JetStream stream copied across the link: by two bridges, and by a leaf node with a stream source."""

import asyncio
import time
from contextlib import AsyncExitStack
from statistics import median

import nats
from nats.js import JetStreamContext
from nats.js.api import ExternalStream, StreamSource

from tests.benchmarks.wan.sites import Site, Sites
from tests.benchmarks.wan.telemetry import telemetry

STREAM = "PLANT"
BRIDGE_PORT, LEAF_PORT = 4222, 4223
LIVE_MESSAGES, LIVE_EVERY_S = 100, 0.05
WARM_S = 8.0
"""The wait after the first message, so that the traffic of starting up is not measured."""


def stream(sites: Sites, *, signatures: str = "") -> dict[str, float | None]:
    """Measure a steady flow and a burst from `a` to `b`. `signatures` is the subscription's setting, if not empty."""
    sites.start_gateways()
    return asyncio.run(_compare(sites, f'signatures = "{signatures}"\n' if signatures else ""))


async def _compare(sites: Sites, setting: str) -> dict[str, float | None]:
    sites.slow_down()  # before the leaf node connects: it chooses its compression by the round trip
    leaves = ("port: 7422", f'remotes: [{{url: "nats://{sites.a.address}:7422"}}]')
    for site, leaf in zip(sites, leaves, strict=True):
        (site.directory / "leaf.conf").write_text(
            f"port: {LEAF_PORT}\nserver_name: {site.name}\n"
            f"jetstream {{store_dir: leaf, domain: {site.name}}}\nleafnodes {{{leaf}}}\n"
        )
        site.start("nats", "nats-server", "-js", "-sd", "js", "-p", BRIDGE_PORT)
        site.start("leaf", "nats-server", "-c", "leaf.conf")
    async with AsyncExitStack() as stack:
        bridged = [await _connect(stack, site, BRIDGE_PORT) for site in sites]
        leafed = [await _connect(stack, site, LEAF_PORT) for site in sites]
        for server in (*bridged, leafed[0]):
            await server.add_stream(name=STREAM, subjects=["plant.>"])
        await leafed[1].add_stream(name=STREAM, sources=[StreamSource(STREAM, external=ExternalStream("$JS.a.API"))])
        server = f'[bridge.nats]\nserver = "nats://127.0.0.1:{BRIDGE_PORT}"\n'
        entry = f'subject = "plant.>"\nstream = "{STREAM}"\n'
        sites.start_bridges(
            f"{server}[[bridge.publish.subjects]]\n{entry}readers = [{sites.b.twin}]\n",
            f"{server}[[bridge.subscribe.subjects]]\n{entry}twin = {sites.a.twin}\n{setting}",
        )
        messages = telemetry(min(60_000, max(3000, int(sites.profile.mbit * 4000))))
        figures: dict[str, float | None] = {"messages": len(messages)}
        for kind, (source, target) in (("leaf", leafed), ("bridge", bridged)):
            measured = await _measure(sites, source, target, messages)
            figures |= {f"{kind}_{name}": value for name, value in measured.items()}
        return figures


async def _connect(stack: AsyncExitStack, site: Site, port: int) -> JetStreamContext:
    site.wait_for_port(port)
    client = await nats.connect(f"nats://127.0.0.1:{port}", allow_reconnect=False)
    stack.push_async_callback(client.close)
    return client.jetstream(timeout=30)


async def _measure(
    sites: Sites, source: JetStreamContext, target: JetStreamContext, messages: list[bytes]
) -> dict[str, float | None]:
    async def arrived(count: int) -> int:
        end_s = time.monotonic() + sites.limit_s
        while (stored := (await target.stream_info(STREAM)).state.messages) < count and time.monotonic() < end_s:
            await asyncio.sleep(0.05)
        return stored

    delays_s = []

    async def note(message) -> None:
        delays_s.append(time.monotonic() - float(message.data))

    await source.publish("plant.x", b"first")
    if not await arrived(1):
        return {"arrived": 0}
    await asyncio.sleep(WARM_S)
    subscription = await target.subscribe("plant.live", stream=STREAM, cb=note, ordered_consumer=True)
    for _ in range(LIVE_MESSAGES):
        await source.publish("plant.live", str(time.monotonic()).encode())
        await asyncio.sleep(LIVE_EVERY_S)
    earlier = 1 + LIVE_MESSAGES
    await arrived(earlier)
    await subscription.unsubscribe()
    before, start_s = sites.wire_bytes(), time.monotonic()
    for at in range(0, len(messages), 500):
        await asyncio.gather(*(source.publish("plant.x", message) for message in messages[at : at + 500]))
    count = max(0, await arrived(earlier + len(messages)) - earlier)
    return {
        "arrived": count,
        "per_s": count / (time.monotonic() - start_s),
        "wire_bytes_each": (sites.wire_bytes() - before) / count if count else None,
        "live_p50_ms": 1000 * median(delays_s) if delays_s else None,
    }

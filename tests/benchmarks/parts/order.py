"""Ordered lists of three gateways on three px members, and beside them the members' sockets alone."""

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from statistics import median

from rmb_peer.order.store import TAKE_COUNT
from rmb_peer.px.api.socket_client import connected
from rmb_peer.px.settings import read_settings
from rmb_peer.queues import keys
from rmb_peer.queues.codec.ordered_messages import OrderedRequest, write_request
from tests.benchmarks.parts.part import NETWORK_S, Part
from tests.benchmarks.rounds import Case, Figures
from tests.benchmarks.settings import Settings
from tests.support.programs import Program, Site, network, running
from tests.support.px_members import cluster_files

PAYLOAD = bytes(200)
EACH = 8 * TAKE_COUNT
LIVE = 40


async def start(stack: AsyncExitStack, folder: Path, settings: Settings) -> Sequence[Case]:
    """A member, a gateway and a store for each of three sites; and a cluster without gateways."""
    configs, bare = (stack.enter_context(cluster_files("abc", carrier="quic")) for _ in range(2))
    for config in configs + bare:
        await stack.enter_async_context(running(Program("rmb_peer.px", str(config))))
    sites = (await stack.enter_async_context(network(folder, *(("--order", str(one)) for one in configs)))).sites
    sockets = [read_settings(config).socket for config in bare]
    return [
        Case("order", "Redis lists of gateways", partial(_run, partial(_by_lists, sites))),
        Case("order", "sockets of the members", partial(_run, partial(_by_sockets, sockets))),
    ]


async def _run(carry: Callable[[int, int], Awaitable[float]]) -> Figures:
    """`carry` takes how many sites write and how much each, and returns the seconds until all sites have read it."""
    async with asyncio.timeout(120):
        live = [await carry(1, 1) for _ in range(LIVE)]
        return {"per_s": 3 * EACH / await carry(3, EACH), "p50_ms": 1000 * median(live)}


async def _by_lists(sites: list[Site], writers: int, count: int) -> float:
    requests = [write_request(OrderedRequest(None, "default", PAYLOAD, None, "receipts"))] * count
    began = time.monotonic()
    await asyncio.gather(
        *(site.redis.lpush(keys.ORDERED, *requests) for site in sites[:writers]),
        *(site.pop_all(count, "receipts") for site in sites[:writers]),
        *(site.pop_all(writers * count, keys.ORDER_PREFIX + "default") for site in sites),
    )
    return time.monotonic() - began


async def _by_sockets(sockets: list[Path], writers: int, count: int) -> float:
    async def write(line) -> None:
        client = secrets.token_hex(16)
        for seq in range(1, count + 1, TAKE_COUNT):
            await line.submit(client, seq, [PAYLOAD] * min(count, TAKE_COUNT))

    async def read(line) -> None:
        left = writers * count
        while left:
            left -= len(await line.followed())

    async with AsyncExitStack() as stack:
        lines = [await stack.enter_async_context(connected(socket)) for socket in sockets + sockets[:writers]]
        for line in lines[:3]:
            line.follow(await line.read() + 1)
        began = time.monotonic()
        await asyncio.gather(*map(read, lines[:3]), *map(write, lines[3:]))
        return time.monotonic() - began


PART = Part("order", "ordered lists of three gateways", [start], lambda settings: 2 * NETWORK_S + 4 * settings.rounds)

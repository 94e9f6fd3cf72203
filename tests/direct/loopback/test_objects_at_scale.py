"""Huge objects, very many of them, and messages beside them, between real programs that are killed.

`RMB_OBJECTS_SCALE=1` gives the second test its full size: 200,000 objects and one of 50 GiB, for an hour.
"""

import asyncio
import os
import random
import re
import time
from contextlib import AsyncExitStack, suppress
from functools import partial
from math import inf
from statistics import quantiles

import pytest
from nats.errors import Error as NatsError

from rmb_peer.bridges.nats.connection import NatsUnavailable
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.bucket_clusters import (
    PATIENCE_S,
    STAMP,
    STREAM,
    SUBJECT,
    clusters,
    hash_of,
    latencies,
    put_large,
    put_small,
)
from tests.support.relay_process import RelayProcess
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import FACTOR, until

pytestmark = [pytest.mark.long_simulation, pytest.mark.real_start, pytest.mark.timeout(4 * PATIENCE_S)]

SCALE = float(os.environ.get("RMB_OBJECTS_SCALE", "0.01"))
BRIDGE_MIB_MAX = 300  # half of it for numba


class Tap(TcpProxy):
    """Stands before an S3 server: counts, and holds back reads that begin behind `limit`."""

    def __init__(self, port):
        super().__init__(port)
        self.requests, self.answered_bytes, self.limit, self.is_holding = [], 0, inf, False

    @property
    def url(self):
        return f"http://127.0.0.1:{self.port}"

    async def to_server(self, data, connection):
        if line := re.match(rb"[A-Z]+ /\S*(?= HTTP/1.1\r\n)", data):
            self.requests.append(line[0].decode())
            if (start := re.search(rb"Range: bytes=(\d+)", data)) and int(start[1]) > self.limit:
                self.is_holding = True
                await until(lambda: int(start[1]) <= self.limit, PATIENCE_S)
        return data

    async def to_client(self, data, connection):
        self.answered_bytes += len(data)
        return data


async def listed(store, bucket, prefix=""):
    """The ETag of each object; sidecars only when they are asked for."""
    pages = store.pages(bucket, prefix, leave_out="" if prefix else ".rhio/")
    return {key: version.etag async for page in pages for key, version in page.items()}


async def test_five_gib_with_kills_on_both_sides(tmp_path):
    """At 10, 50 and 99 %, and of S3 once: never visible too early, little crosses twice, nothing is left over."""
    size, headers = (5 << 30) + 1, (("content-type", "video/mp4"), ("x-amz-meta-plant", "north"))
    async with clusters(tmp_path, "out") as (a, b), Tap(a.s3.port) as tap:
        root = await put_large(a.store, "out", "k", size, headers)
        a.configure("out", endpoint=tap.url)
        b.configure("out")
        await a.start()
        await a.until("out", lambda one: one["objects"], 1)
        tap.answered_bytes, tap.limit, peaks_mib = 0, 0, []
        await b.start()
        for part, victim in ((0.1, b), (0.11, a), (0.3, b.s3), (0.5, b), (0.51, a), (0.98, a), (0.99, b)):
            tap.limit, tap.is_holding = part * size, False
            await until(lambda: tap.is_holding, PATIENCE_S)
            peaks_mib += a.peak_mib, b.peak_mib
            assert await listed(b.store, "out") == {}
            await victim.restart()
            print(f"killed at {part:.0%}, {tap.answered_bytes / size:.1%} read", flush=True)
        tap.limit = inf
        await b.until("out", lambda one: one["objects"], 1)
        print(f"{tap.answered_bytes / size:.3f} of its size crossed; memory in MiB: {list(map(round, peaks_mib))}")
        assert await hash_of(b.store, "out", "k") == root
        assert (await b.store.head("out", "k"))[1] == headers
        assert await b.store.uploads("out", "k") == []
        assert size < tap.answered_bytes < 1.1 * size
        assert max(peaks_mib) < BRIDGE_MIB_MAX


async def talk(a, stop):
    """500 messages a second, as long as NATS is there."""
    began, number = time.monotonic(), 0
    while not stop.is_set():
        while number < 500 * (time.monotonic() - began):
            number += 1
            with suppress(NatsUnavailable, NatsError):
                await (await a.side.connection.client()).publish(SUBJECT, STAMP.pack(number, time.monotonic()))
        await asyncio.sleep(0.02)


async def restart_relay(a, folder, stack):
    await a.relay.end()
    a.relay = await RelayProcess.start(folder / "relay", "--listen", a.relay.address)
    stack.push_async_callback(a.relay.end)


async def test_everything_at_once(tmp_path):
    """A full bucket, a throttled download and messages, while each program is killed; both sides end up equal."""
    count, size, lasts_s = int(200_000 * SCALE), int((50 << 30) * SCALE), max(120, 3600 * SCALE)
    async with clusters(tmp_path, "many", "huge") as (a, b), Tap(a.s3.port) as tap, AsyncExitStack() as stack:
        await put_small(a.store, "many", map(str, range(count)), 1000)
        root = await put_large(a.store, "huge", "k", size)
        a.configure("many", "huge", endpoint=tap.url)
        b.configure("many", "huge", more=f"bytes-per-s = {int(size / lasts_s)}")
        start_s = max(await a.start(), await b.start())
        stop = asyncio.Event()
        talking = asyncio.create_task(talk(a, stop))
        stack.push_async_callback(end_tasks, [talking])
        await b.until("huge", lambda one: one["wanted"], 1)
        async with latencies(b) as took_s:
            await asyncio.sleep(lasts_s / 4)

        faults = [a.restart, b.restart, partial(restart_relay, a, tmp_path, stack)]
        faults += [server.restart for one in (a, b) for server in (one.s3, one.side.nats)]
        faults *= int(lasts_s // 120)
        random.Random(20).shuffle(faults)
        peaks_mib = []
        for fault in faults:
            peaks_mib += a.peak_mib, b.peak_mib
            await fault()
            await asyncio.sleep(lasts_s / 2 / len(faults))
        stop.set()
        await talking

        await b.until("many", lambda one: one["objects"] == count, 1)
        await b.until("huge", lambda one: one["objects"], 1)
        assert await listed(b.store, "many") == await listed(a.store, "many")  # the ETag of a small object is its MD5
        assert await hash_of(b.store, "huge", "k") == root
        assert await b.store.uploads("huge", "k") == []
        sent = [one.payload for one in await a.side.stored(STREAM)]
        await b.side.until_stored(STREAM, len(sent), 300)
        assert [one.payload for one in await b.side.stored(STREAM)] == sent
        for cluster in (a, b):
            while len(await listed(cluster.store, "many", ".rhio/")) < count:
                await asyncio.sleep(1)

        def polls():
            return sum(one.startswith("GET /many?") and not re.search("token|start-after", one) for one in tap.requests)

        tap.requests.clear()
        await until(lambda: polls() >= 3, PATIENCE_S)
        assert all("list-type=2" in one for one in tap.requests)
        assert sum("/many" in one for one in tap.requests) <= (polls() + 1) * (count // 1000 + 2)

        p99_s, peak_mib = quantiles(took_s, n=100)[98], max(*peaks_mib, a.peak_mib, b.peak_mib)
        print(f"{len(sent)} messages, p99 {p99_s:.2f} s; health after {start_s:.1f} s; {peak_mib:.0f} MiB")
        assert peak_mib < BRIDGE_MIB_MAX
        assert p99_s < 2 * FACTOR
        assert start_s < 5 * FACTOR

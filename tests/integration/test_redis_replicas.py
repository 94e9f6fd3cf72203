"""Real gateways and a relay with `--redis-replicas`: Redis fails over to a replica that lacks the latest writes."""

import asyncio
import base64
import json
import re
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

import aiohttp
import pytest

from rmb_peer.queues import keys
from rmb_peer.store import replicas
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.library import open_redis
from rmb_peer.store.routed import RoutedClient
from rmb_peer.store.slots import slot_of
from rmb_peer.store.topology import Topology
from tests.support.cluster import begin_move, cluster, finish_move, shard_of, tolerate_stalls
from tests.support.gateways import request_json
from tests.support.ports import server_port
from tests.support.processes import run_peer
from tests.support.programs import GatewayProgram, Program, RelayProgram, new_secret, payload, running
from tests.support.replicated import Replicated, replicated
from tests.support.waiting import PATIENCE_S, until

FLAG = ("--redis-replicas", "1")
SERVICE = "msgbus.test.echo"
KINDS = {"plain": {"exp": 600}, "durable": {"keep": 600}}
COUNT = 10


async def send(group: Replicated, twin: int, step: str) -> None:
    entries = [
        request_json(twin, dat=base64.b64encode(f"{step} {kind} {n}".encode()).decode(), one_way=True, **fields)
        for kind, fields in KINDS.items()
        for n in range(COUNT)
    ]
    await group.primary.client.lpush(keys.LOCAL_REQUESTS, *entries)


async def check_received(group: Replicated, *steps: str) -> None:
    """Wait until the service's list has the messages of all steps so far, each once and in order."""
    async with asyncio.timeout(PATIENCE_S):
        while await group.primary.client.llen(SERVICE) < len(steps) * len(KINDS) * COUNT:
            await asyncio.sleep(0.02)
    texts = [payload(json.loads(raw)).decode() for raw in await group.primary.client.lrange(SERVICE, 0, -1)][::-1]
    for kind in KINDS:
        assert [text for text in texts if kind in text] == [f"{s} {kind} {n}" for s in steps for n in range(COUNT)]


async def check_shortage_logged(program: Program) -> None:
    """Wait until the program's last word on replicas is that they are missing. A stall may have begun that earlier."""

    def reason() -> str | None:
        lines = [line for line in program.events if re.match("Redis has (too few|enough) replicas", line["event"])]
        return lines[-1].get("reason") if lines else None

    assert "--redis-replicas" in await until(reason)


async def check_not_ready(program: Program, port: int) -> None:
    await check_shortage_logged(program)
    async with aiohttp.ClientSession() as http, asyncio.timeout(PATIENCE_S):
        while True:
            async with http.get(f"http://127.0.0.1:{port}/readyz") as response:
                if response.status == 503 and "only 0 of 1 required replicas" in (await response.json())["reason"]:
                    return
            await asyncio.sleep(0.1)


async def fail_over(group: Replicated) -> None:
    await group.primary.kill()
    await group.rejoin(await group.promote())


@pytest.mark.slow
async def test_a_failover_of_each_redis_loses_and_duplicates_nothing(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        near, far, hub = [await enter(replicated(tmp_path / name)) for name in ("near", "far", "hub")]
        relay = await enter(running(RelayProgram(tmp_path / "relay", "--redis", hub.url, *FLAG)))
        port = server_port()
        a = GatewayProgram([relay.url], near.url, new_secret(), *FLAG, "--http", f"127.0.0.1:{port}")
        b = GatewayProgram([relay.url], f"{far.url}?replicas=1", new_secret())
        await asyncio.gather(enter(running(a)), enter(running(b)))
        await send(near, b.twin, "first")
        await check_received(far, "first")

        near.hold()
        await send(near, b.twin, "sender")
        await check_not_ready(a, port)
        status = await run_peer("status", "--redis", near.primary.url)
        assert status.code == 4
        assert b"only 0 of 1 required replicas" in status.out
        await fail_over(near)
        await send(near, b.twin, "sender")  # the new primary has neither the push nor the gateway's take
        await check_received(far, "first", "sender")
        assert not [line for line in a.events if "lost data" in line["event"]]

        far.hold()
        await send(near, b.twin, "receiver")
        await check_shortage_logged(b)
        await fail_over(far)
        await check_received(far, "first", "sender", "receiver")

        await b.stop()
        hub.hold()
        await send(near, b.twin, "relay")
        await check_not_ready(relay, relay.port)
        await fail_over(hub)
        await b.start()
        await send(near, b.twin, "last")
        await check_received(far, "first", "sender", "receiver", "relay", "last")


@pytest.mark.slow
async def test_each_shard_of_a_cluster_confirms_for_itself(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tolerate_stalls(monkeypatch)
    monkeypatch.setattr("rmb_peer.store.topology.SILENT_S", 600.0)
    monkeypatch.setattr(replicas, "CONFIRM_S", 20.0)
    async with AsyncExitStack() as stack:
        nodes, _ = await stack.enter_async_context(cluster(tmp_path, shards=2, replicas=2))
        topology = Topology([replace(StoreAddress.of(open_redis(nodes[0].url)), replicas=1)])
        stack.push_async_callback(topology.close)
        client = RoutedClient(topology)
        stack.push_async_callback(client.close)
        names = [next(name for name in map(str, range(99)) if shard_of(name, 2) == shard) for shard in (0, 1)]
        for name in names:
            assert await client.call(name, ("INCR", name)) == 1

        source = shard_of(replicas.MARKER, 2)
        move = slot_of(replicas.MARKER), nodes[source], nodes[1 - source]
        await begin_move(*move)
        await finish_move(*move)
        assert await client.call(names[source], ("INCR", names[source])) == 2

        monkeypatch.setattr(replicas, "CONFIRM_S", 0.5)
        with nodes[2 + source].frozen():
            with pytest.raises(replicas.TooFewReplicas):
                await client.call(names[source], ("GET", names[source]))
            monkeypatch.setattr(replicas, "CONFIRM_S", 20.0)
            assert await client.call(names[1 - source], ("GET", names[1 - source])) == b"1"

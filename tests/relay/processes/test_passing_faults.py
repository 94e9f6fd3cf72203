"""Envelopes between relay processes while processes, shards and slots fail."""

import asyncio
import signal
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from redis.asyncio import Redis
from websockets.asyncio.client import connect

from relay.delivery import passing_link
from relay.store.settings import Timing
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.link.outcomes import OutcomeCode
from rmb_peer.store.slots import slot_of
from tests.relay.processes.test_passing import arrive, calls, keep_links, linked, named, stream
from tests.relay.test_process import registry  # noqa: F401 - a fixture
from tests.support.cluster import ClusterNode, begin_move, cluster, finish_move, shard_of, tolerate_stalls
from tests.support.link_client import LinkClient, link_client
from tests.support.many_relays import ManyRelays
from tests.support.relay import DOMAIN, Directory, request, token
from tests.support.relay_process import RelayProcess
from tests.support.replicated import replicated
from tests.support.services import valkey
from tests.support.waiting import until

Pair = tuple[int, int, LinkClient, LinkClient]


@asynccontextmanager
async def on_cluster(folder: Path, **options: int) -> AsyncIterator[tuple[list[ClusterNode], ManyRelays, list[Pair]]]:
    """Two processes on three shards, and 12 pairs of sessions. The senders' twins are on the last shard."""
    async with cluster(folder, **options) as (nodes, client), AsyncExitStack() as stack:
        sources = [twin for twin in range(1, 100) if shard_of(twin) == 2][:12]
        twins = [twin for twin in range(1, 100) if shard_of(twin) != 2][:12]
        relays = ManyRelays(nodes[0].url, client, Directory(*sources, *twins), Timing(beat_s=0.1, life_s=600.0))
        stack.push_async_callback(relays.close)
        for _ in range(2):
            await relays.add(redis_url=nodes[0].url)
        await linked(relays.apps, 3)
        pairs = []
        for source, twin in zip(sources, twins, strict=True):
            sender = await stack.enter_async_context(link_client(relays.at(0), source))
            receiver = await stack.enter_async_context(link_client(relays.at(1), twin))
            pairs.append((source, twin, sender, await receiver.warm()))
        yield nodes, relays, pairs


async def exchange(pairs: list[Pair], prefix: str, count: int) -> None:
    uids = named(prefix, count)
    await asyncio.gather(*(stream(sender, source, twin, uids) for source, twin, sender, _ in pairs))
    for *_, receiver in pairs:
        assert await arrive(uids, receiver) == uids


@pytest.mark.release
async def test_on_a_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """All shards carry envelopes and the bus none. Neither a moving slot nor a frozen shard loses or reorders any."""
    silence_ticks = passing_link.SILENCE_TICKS
    tolerate_stalls(monkeypatch)
    keep_links(monkeypatch)
    async with on_cluster(tmp_path) as (nodes, relays, pairs):
        before = [await calls(node.client) for node in nodes]
        await exchange(pairs, "a", 20)
        for node, earlier in zip(nodes, before, strict=True):
            used = await calls(node.client) - earlier
            assert used["spublish"] > 4 and not used["publish"]
        assert relays.apps[0].metrics.passed == 20 * len(pairs)

        monkeypatch.setattr(passing_link, "SILENCE_TICKS", silence_ticks)
        channel, *_ = await nodes[0].client.execute_command("PUBSUB", "SHARDCHANNELS")
        await begin_move(slot_of(channel), nodes[0], nodes[1])
        await asyncio.gather(exchange(pairs, "b", 50), finish_move(slot_of(channel), nodes[0], nodes[1]))
        await linked(relays.apps, 3)

        with nodes[2].frozen():
            await exchange(pairs, "c", 20)
            await linked(relays.apps, 2)
        assert relays.apps[0].metrics.pass_fallbacks["link_lost"]
        await linked(relays.apps, 3)
        await exchange(pairs, "d", 5)


@pytest.mark.long_simulation
async def test_a_primary_fails_over(tmp_path: Path) -> None:
    """The links of a frozen primary come up again on its replica."""
    async with on_cluster(tmp_path, replicas=3, timeout_ms=2000) as (nodes, relays, pairs):
        await exchange(pairs, "a", 20)
        with nodes[2].frozen():
            await exchange(pairs, "b", 50)
            await until(nodes[5].client.pubsub_shardchannels)
            await linked(relays.apps, 3)
            await exchange(pairs, "c", 20)
        await exchange(pairs, "d", 20)


@pytest.mark.long_simulation
async def test_sentinel_replaces_a_frozen_primary(tmp_path: Path) -> None:
    """Envelopes that were published to the frozen primary arrive, and the link comes up on the new one."""
    async with replicated(tmp_path, replicas=1, sentinels=1) as group, AsyncExitStack() as stack:
        relays = ManyRelays(group.url, Redis(), Directory(7, 9), Timing(beat_s=0.1, life_s=600.0))
        stack.push_async_callback(relays.close)
        for _ in range(2):
            await relays.add(redis_url=group.sentinel_url)
        sender = await stack.enter_async_context(link_client(relays.at(0), 7))
        receiver = await stack.enter_async_context(link_client(relays.at(1), 9))
        pairs = [(7, 9, sender, await receiver.warm())]
        await linked(relays.apps)
        await exchange(pairs, "a", 20)
        await group.synced()
        group.primary.freeze()
        await asyncio.gather(exchange(pairs, "b", 50), group.promoted())
        await linked(relays.apps)
        passed = relays.apps[0].metrics.passed
        while relays.apps[0].metrics.passed == passed:
            await exchange(pairs, f"c{len(receiver.got)}-", 5)


class Door:
    def __init__(self, relay: RelayProcess) -> None:
        self._url = relay.url

    def client(self, twin: int, session: str | None = None, **options: Any) -> connect:
        return connect(f"{self._url}/?{token(Address(twin, session))}", ping_interval=None, close_timeout=1, **options)


@pytest.mark.slow
async def test_the_receiving_process_is_paused_and_killed(tmp_path: Path, registry: str) -> None:  # noqa: F811
    """The sender gets SAFE while the other process is stopped, and every envelope arrives in order."""
    async with valkey(tmp_path / "redis") as (server, _), AsyncExitStack() as stack:
        flags = ("--redis", server.url, "--registry", registry, "--domain", DOMAIN, "--no-federation")
        p, q = await asyncio.gather(*(RelayProcess.start(tmp_path / name, *flags) for name in "pq"))
        for process in (p, q):
            stack.push_async_callback(process.end)
        sender = await stack.enter_async_context(link_client(Door(p), 7))
        receiver = await stack.enter_async_context(link_client(Door(q), 9))
        tries = iter(named("try", 100_000))

        async def is_passed() -> bool:
            await sender.send(request(7, 9, uid := next(tries)))
            return (await sender.outcome(uid)).ending is OutcomeCode.AT_PEER

        await until(is_passed)
        q._process.send_signal(signal.SIGSTOP)
        await stream(sender, 7, 9, paused := named("paused", 600))
        assert {sender.outcomes[uid].ending for uid in paused} == {OutcomeCode.SAFE}
        q._process.send_signal(signal.SIGCONT)
        assert await arrive(paused, receiver) == paused

        await until(is_passed)
        sending = asyncio.create_task(stream(sender, 7, 9, killed := named("killed", 600)))
        await until(lambda: "killed0" in receiver.got)
        await q.end()
        await sending
        again = await stack.enter_async_context(link_client(Door(p), 9))
        assert await arrive(killed, receiver, again) == killed

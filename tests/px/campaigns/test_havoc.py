"""Kills, pauses and cuts, while messages go in by pipes, by sockets, and by the Redis lists of gateways."""

import asyncio
import base64
import json
import os
import signal
from collections import Counter
from contextlib import AsyncExitStack

import pytest
from redis.asyncio import Redis

from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.px.campaigns.cluster import cluster, havoc, outputs_of, short_and_long, start, wired
from tests.px.campaigns.verdict import findings
from tests.px.campaigns.writers import PACE_S, writing
from tests.support.processes import run_peer
from tests.support.programs import GatewayProgram, RelayProgram, new_secret, running
from tests.support.waiting import until


@pytest.mark.release
@short_and_long
async def test_lines_from_pipes(seconds: int) -> None:
    """Three equal outputs. A member that is killed loses at most the end of its input; one that is not, nothing."""
    counts: Counter[str] = Counter()

    def type_a_line(member) -> bytes:
        writer = f"{member.name}.{member.life}"
        counts[writer] += 1
        line = f"{writer} {counts[writer]}".encode()
        if not member.process.stdin.is_closing():
            member.process.stdin.write(line + b"\n")
        return line

    async with cluster() as members, wired(members) as wires:
        await start(members)
        sent, faults = set(), asyncio.create_task(havoc(seconds, members, wires))
        while not faults.done():
            sent.update(map(type_a_line, members * 2))
            await asyncio.sleep(PACE_S)
        await faults
        last = list(map(type_a_line, members))
        await until(lambda: set(last) <= {data for _, data in members[0].output()})
        outputs = await outputs_of(members)
    print(f"{len(outputs['alpha'])} of {len(sent) + len(last)} lines")
    assert findings(outputs, sent | set(last), dict.fromkeys(last)) == []


@pytest.mark.release
@short_and_long
async def test_messages_that_are_repeated_at_sockets(seconds: int) -> None:
    """Each comes out once, under the one number that all members told; reads and writes are linearizable."""
    async with cluster() as members, wired(members) as wires:
        await start(members)
        async with writing(members) as writers:
            await havoc(seconds, members, wires)
        await writers.judge(members)


class Site:
    """A gateway's store with a program that writes and reads. To `havoc` it is the store, which the program does not
    use while it is killed: so every doubt about a command is the gateway's."""

    def __init__(self, folder) -> None:
        self.folder = folder
        self.sent: list[bytes] = []
        self.receipts: list[dict] = []
        self.entries: list[bytes] = []
        self.writes = True
        self._in_use = asyncio.Lock()

    async def start(self) -> None:
        self.store = await EmbeddedValkey.start(self.folder, fsync="always")
        redis = Redis.from_url(self.store.url, socket_timeout=None)
        self.pid = (await redis.info("server"))["process_id"]
        self.redis = redis

    async def kill(self) -> None:
        async with self._in_use:
            if self.redis is not None:
                await self.redis.aclose()
                self.redis = None
                os.kill(self.pid, signal.SIGKILL)
                await self.store.stop()

    async def work(self) -> None:
        while True:
            async with self._in_use:
                if self.redis is not None:
                    if self.writes:
                        await self.redis.lpush("msgbus.system.ordered", self._next(), self._next())
                    self.receipts += map(json.loads, await self.redis.rpop("receipts", 1000) or ())
                    self.entries += await self.redis.rpop("msgbus.system.order.g", 1000) or ()
            await asyncio.sleep(PACE_S)

    def _next(self) -> str:
        count = len(self.sent) + 1
        self.sent.append(f"{self.folder.name} {count} ".encode() + os.urandom(20_000 if count % 50 == 0 else 20))
        data = base64.b64encode(self.sent[-1]).decode()
        return json.dumps({"ver": 1, "ref": str(count), "grp": "g", "dat": data, "ret": "receipts"})


class Gateway(GatewayProgram):
    """Started again, as by a service manager, while its store is not there."""

    async def start(self) -> None:
        async def starts() -> bool:
            try:
                await GatewayProgram.start(self)
            except AssertionError:
                if not any(word in str(self.events[-1]) for word in ("Redis at",)):
                    raise
                await self.ended()
            return self.runs

        await until(starts)

    async def kill(self) -> None:
        assert self.runs, self.events[-10:]
        await super().kill()


@short_and_long
async def test_ordered_lists_of_gateways(seconds: int, tmp_path) -> None:
    """Gateways and their stores are hit, too. One receipt for each message, and lists that are equal byte for byte."""
    async with cluster(out="none", message_bytes_max=8000) as members, wired(members) as wires, AsyncExitStack() as up:
        await start(members)
        relay = await up.enter_async_context(running(RelayProgram(tmp_path / "relay")))
        sites, gateways = [Site(tmp_path / member.name) for member in members], []
        for site, member in zip(sites, members, strict=True):
            await site.start()
            up.push_async_callback(site.kill)
            flags = ("--order", str(member.config), "--order-groups", "g,shell")
            gateway = Gateway([relay.url], site.store.url, new_secret(), *flags)
            gateways.append(await up.enter_async_context(running(gateway)))
        up.push_async_callback(end_tasks, [asyncio.create_task(site.work()) for site in sites])
        await havoc(seconds, members, wires, sites + gateways)
        for site in sites:
            site.writes = False
        total = sum(len(site.sent) for site in sites)
        await until(lambda: all(len(s.entries) >= total and len(s.receipts) >= len(s.sent) for s in sites))
        told = await run_peer("order", "send", "shell", "-", "-r", sites[0].store.url, stdin=b"one\r\n\xff")
        heard = await run_peer("order", "listen", "shell", "--count", "2", "-r", sites[1].store.url)
    print(f"{total} messages")
    (one, two), twin = told.out.split(), gateways[0].twin
    assert heard.out == b"%b\t%d\tone\n%b\t%d\tbase64:/w==\n" % (one, twin, two, twin)
    confirmed, outputs = {}, {}
    for site in sites:
        assert [(r["ref"], r["err"]) for r in site.receipts] == [(str(n + 1), None) for n in range(len(site.sent))]
        confirmed |= {data: int(receipt["num"]) for data, receipt in zip(site.sent, site.receipts, strict=True)}
        outputs[site.folder.name] = [(e["num"], base64.b64decode(e["dat"])) for e in map(json.loads, site.entries)]
    assert findings(outputs, set(confirmed), confirmed, dense=False) == []
    assert sites[0].entries == sites[1].entries == sites[2].entries

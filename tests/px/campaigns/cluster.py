"""Members as processes, seen only from outside: files, pipes, sockets and signals."""

import asyncio
import base64
import json
import os
import random
import signal
import sys
import time
from asyncio.subprocess import PIPE
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import permutations
from pathlib import Path

import pytest

from tests.px.campaigns.verdict import Output, without_repeats
from tests.px.campaigns.wire import Wire
from tests.support.processes import environment
from tests.support.px_members import cluster_files
from tests.support.waiting import PATIENCE_S, until

THREE = ("alpha", "beta", "gamma")

short_and_long = pytest.mark.parametrize(
    "seconds",
    [
        pytest.param(3, marks=pytest.mark.slow, id="short"),
        pytest.param(
            int(os.environ.get("RMB_CAMPAIGN_S", "600")),
            marks=[pytest.mark.long_simulation, pytest.mark.timeout(0)],
            id="long",
        ),
    ],
)


class Member:
    """Attributes: `life`: how often it was started; each life prints into a file of its own."""

    def __init__(self, config: Path) -> None:
        self.name, self.config, self.data = config.stem, config, config.with_suffix(".data")
        self.process = None
        self.life = 0

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def settings(self) -> dict:
        return json.loads(self.config.read_text())

    @property
    def port(self) -> int:
        return int(self.settings["me"]["addr"].rpartition(":")[2])

    @property
    def log(self) -> str:
        return self.config.with_suffix(".log").read_text()

    @property
    def printed(self) -> bytes:
        return self.config.with_suffix(f".out{self.life}").read_bytes()

    def configure(self, **changes) -> None:
        """`None` removes a key."""
        settings = {key: value for key, value in (self.settings | changes).items() if value is not None}
        self.config.write_text(json.dumps(settings))

    async def start(self, stdin=PIPE) -> None:
        out, log = self.config.with_suffix(f".out{self.life + 1}"), self.config.with_suffix(".log")
        with out.open("wb") as stdout, log.open("ab") as stderr:
            self.process = await _px(self.config, stdin=stdin, stdout=stdout, stderr=stderr)
        self.life += 1

    async def kill(self) -> None:
        if self.process is not None:
            if self.process.returncode is None:
                os.kill(self.pid, signal.SIGKILL)
            await self.process.wait()

    @asynccontextmanager
    async def socket(self):
        """Yields a function that sends questions and returns as many answers."""
        reader, writer = await asyncio.open_unix_connection(self.data / "px.sock")

        async def ask(*questions: dict) -> list[dict]:
            writer.write(b"".join(json.dumps(one).encode() + b"\n" for one in questions))
            return [json.loads(await reader.readuntil()) for _ in questions]

        try:
            yield ask
        finally:
            writer.transport.abort()

    async def ask(self, question: dict) -> dict:
        """Empty when it does not answer soon."""
        with suppress(OSError, EOFError):
            async with asyncio.timeout(2), self.socket() as ask:
                return (await ask(question))[0]
        return {}

    async def until(self, condition) -> dict:
        """Its status, once that meets the condition."""

        async def meets():
            status = await self.ask({"status": True})
            return status and condition(status) and status

        return await until(meets)

    def output(self) -> Output:
        """Of all its lives; a kill may have cut the last line of each."""
        lives = (self.config.with_suffix(f".out{life + 1}").read_bytes() for life in range(self.life))
        lines = (json.loads(line) for printed in lives for line in printed.split(b"\n")[:-1])
        return without_repeats(
            (line["number"], line["data"].encode() if "data" in line else base64.b64decode(line["base64"]))
            for line in lines
        )


async def _px(*arguments, **pipes):
    command = (sys.executable, "-m", "rmb_peer.px", *map(str, arguments))
    return await asyncio.create_subprocess_exec(*command, env=environment(), **pipes)


async def px(*arguments) -> None:
    """A command that must succeed."""
    process = await _px(*arguments, stdout=PIPE, stderr=PIPE)
    said = await asyncio.wait_for(process.communicate(), PATIENCE_S)
    assert process.returncode == 0, said


async def start(members: list[Member]) -> None:
    for member in members:
        await member.start()
    for member in members:
        await member.until(lambda status: status["voters"] and status["majority"])


async def outputs_of(members: list[Member]) -> dict[str, Output]:
    """What each has printed, up to everything that was confirmed anywhere by now."""
    last = (await until(lambda: members[0].ask({"read": True})))["number"]
    for member in members:
        await until(lambda member=member: any(number >= last for number, _ in member.output()))
    return {member.name: [one for one in member.output() if one[0] <= last] for member in members}


@asynccontextmanager
async def cluster(names=THREE, **log):
    """Members that are not started yet. All are killed at the end, and none may have logged a traceback."""
    with cluster_files(names, **{"carrier": "quic", "in": ["-"], "out": "-", "format": "json", **log}) as configs:
        members = list(map(Member, configs))
        try:
            yield members
        finally:
            started = [member for member in members if member.life]
            for member in started:
                await member.kill()
                print(f"--- {member.name}\n{member.log[-3000:]}")
        for member in started:
            assert "Traceback" not in member.log, member.log[member.log.find("Traceback") - 300 :][:3000]


@asynccontextmanager
async def wired(members: list[Member]):
    """Lead every link through a wire. Yields, by sender and receiver, an event that is set while that way is open."""
    ways = {pair: asyncio.Event() for pair in permutations(members, 2)}
    async with AsyncExitStack() as stack:
        servers = {member: [] for member in members}
        for (one, other), way in ways.items():
            way.set()
            wire = await stack.enter_async_context(Wire(other.port, way, ways[other, one]))
            servers[one].append({"server_name": other.name, "addr": f"127.0.0.1:{wire.port}"})
        for member in members:
            member.configure(servers=servers[member])
        yield ways


async def havoc(seconds: float, members: list, wires: dict, others: list = ()) -> None:
    """Rounds in which a kill, a pause and a cut overlap, at least one; afterwards everything runs and is connected."""
    seed = int(os.environ.get("RMB_CAMPAIGN_SEED") or random.SystemRandom().randrange(2**32))
    print(f"RMB_CAMPAIGN_SEED={seed}")
    chance, done, end_s = random.Random(seed), Counter(), time.monotonic() + seconds

    async def a_while() -> None:
        await asyncio.sleep(chance.uniform(0, 5 if seconds > 60 and chance.random() < 0.1 else 1))

    async def kill(victim) -> None:
        await a_while()
        await victim.kill()
        await a_while()
        await victim.start()

    async def pause(victim) -> None:
        await a_while()
        os.kill(victim.pid, signal.SIGSTOP)
        await a_while()
        os.kill(victim.pid, signal.SIGCONT)

    async def cut(some: list[asyncio.Event]) -> None:
        await a_while()
        for wire in some:
            wire.clear()
        await a_while()
        for wire in some:
            wire.set()

    while time.monotonic() < end_s:
        killed = chance.sample(members, chance.choice([1, 1, 1, 2, len(members)]))
        killed += chance.sample(others, min(2, len(others)))
        spared = [one for one in (*members, *others) if one not in killed]
        paused = chance.sample(spared, min(1, len(spared)))
        alone = chance.choice(members)
        pairs = chance.choice([[pair for pair in wires if alone in pair], [p for p in wires if chance.random() < 0.4]])
        await asyncio.gather(*map(kill, killed), *map(pause, paused), cut([wires[pair] for pair in pairs]))
        done.update(kills=len(killed), pauses=len(paused), cuts=min(1, len(pairs)))
        await asyncio.sleep(chance.uniform(1, 3))
    print(dict(done))

"""The recommended setup, its steady traffic, and the operator who watches it.

It is the network of the failover campaign, but each Redis has two replicas and three Sentinels with their default
timing, and each gateway has an uplink of its own.
"""

import asyncio
import base64
import json
import math
import signal
import time
from collections import Counter
from collections.abc import AsyncIterator, Collection, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from rmb_peer.inspection.waiting_work import WAIT_S_MIN
from tests.faults.failover import FailoverNetwork, FailoverPlan
from tests.faults.failover_places import GatewayPlace, RelayPlace
from tests.faults.network import SITES, Tasks
from tests.faults.operations.checker import ONE_WAY, STUCK_S, Message, Status
from tests.faults.operations.programs import Programs, Record, key_in
from tests.faults.parts import PROGRAMS, Line, Part
from tests.faults.programs_side import until_done
from tests.support.ports import server_port
from tests.support.replicated import Replicated, replicated

DOWN_AFTER_MS = 5000
GAP_S = 2.5
"""Time between two steady messages of one kind."""

CHECK_S = 5.0
"""Time between two runs of `status` while a message is old, and of `dead list` while one is missing."""

MESSAGE_BYTES_MAX = 2 * 2**20
"""Of site B."""

_FLAGS = {
    "A": ("--waiting-bytes-max", "1GiB"),
    "B": ("--waiting-bytes-max", "1GiB", "--message-bytes-max", str(MESSAGE_BYTES_MAX)),
    "R": ("--stored-bytes", str(2**32)),
}
"""The quotas are above `maxmemory`, so that messages can fill each Redis."""


@dataclass(frozen=True, slots=True)
class OperationsPlan:
    """What to do.

    Attributes:
        actions: names from `actions.ACTIONS`.
        duration_s: no action begins after this time. With 0, each runs once.
        settle_s: how long the campaign waits without any progress. It must exceed the lifetime of a plain request.
        backlog: how many messages expire together.
    """

    seed: int
    actions: Sequence[str]
    programs: Path = PROGRAMS
    duration_s: float = 0.0
    settle_s: float = 120.0
    backlog: int = 50_000


class Uplink(Line):
    """A host's way to the relay, which its gateway uses as an HTTP proxy. While it is `silent`, it drops all data."""

    silent = False

    async def to_server(self, data, connection):
        if data.startswith(b"CONNECT 127.0.0.2:") and not self.silent:
            connection.client.write(b"HTTP/1.1 200 OK\r\n\r\n")
            return b""
        return await self.to_client(data, connection)

    async def to_client(self, data, connection):
        return b"" if self.silent else data


class World:
    """Everything that actions act on.

    Attributes:
        groups: the Redis servers of "A", "B" and the relay, "R".
        gap_s: the current time between two steady messages of one kind.
        gave_up: whether the campaign has waited for something in vain.
    """

    def __init__(self, plan: OperationsPlan, directory: Path) -> None:
        self.plan, self._directory = plan, directory
        self._started_s = time.monotonic()
        self.record = Record(self.now)
        self.gap_s = math.inf
        self.gave_up = False
        self.groups: dict[str, Replicated] = {}
        self._letters: set[tuple[str, str]] = set()

    async def start(self, stack: AsyncExitStack) -> list["asyncio.Task[None]"]:
        """Start everything, and return the tasks, which end only by an error."""
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGXFSZ])  # inherited: a write beyond the limit just fails
        stack.callback(signal.pthread_sigmask, signal.SIG_UNBLOCK, [signal.SIGXFSZ])
        await asyncio.gather(*(self._start_redis(name, stack) for name in (*SITES, "R")))
        domains = [f"127.0.0.2:{server_port()}" for _ in SITES]  # a gateway uses no proxy for 127.0.0.1
        plan = FailoverPlan(0, 0, 0, self.plan.seed, programs=self.plan.programs)
        network = FailoverNetwork(self._directory, self.groups, domains, plan, _FLAGS)
        self.gateways, self.relays = network.gateways, list(network.relays)
        self.uplinks: dict[Part, Uplink] = {}
        for gateway in (part for both in zip(*self.gateways.values(), strict=True) for part in both):
            uplink = self.uplinks[gateway] = await stack.enter_async_context(Uplink(gateway.name))
            gateway.environment |= {"http_proxy": f"http://127.0.0.1:{uplink.port}", "no_proxy": "", "NO_PROXY": ""}
        self.balancer = RelayPlace(network.relays, list(self.uplinks.values()))
        self.pairs = {site: GatewayPlace(site, pair, Counter()) for site, pair in self.gateways.items()}
        self.programs = {site: Programs(site, network.client(site), self.record) for site in SITES}
        self.sdk_programs = {site: self._sdk_program(site) for site in SITES}
        self.parts = [*self.relays, *self.uplinks, *self.sdk_programs.values()]
        for part in self.parts:
            part.on_log = partial(self._read_log, part.name)
        tasks = await stack.enter_async_context(Tasks())
        work = [part.supervise() for part in self.parts] + [self._follow(name) for name in self.groups]
        work += [programs.run() for programs in self.programs.values()]
        return [tasks.start(one) for one in (*work, self._send_steadily(), self._watch_status())]

    def now(self) -> float:
        """Seconds since the start."""
        return time.monotonic() - self._started_s

    def note(self, text: str, log: str = "timeline") -> None:
        with (self._directory / f"{log}.log").open("a") as file:
            file.write(f"{self.now():7.1f} {text}\n")

    def allow_failures(self, *kinds: str) -> None:
        """Let messages of these kinds fail, from those that are in flight until the end of the action."""
        self.record.may_fail = kinds
        for message in self.record.open.values():
            message.may_fail |= message.kind in kinds

    @asynccontextmanager
    async def down(self, parts: Iterable[Part]) -> AsyncIterator[None]:
        async with AsyncExitStack() as stack:
            for part in parts:
                await stack.enter_async_context(part.down())
            yield

    async def expect(self, messages: Collection[Message]) -> None:
        """Wait while these messages make progress. From then on they are overdue."""
        left, progress = list(messages), None
        progress_s = listed_s = self.now()
        while left := [one for one in left if one.outcome is None]:
            unsent = [one for one in left if one.accepted_s == math.inf]
            if (len(left), len(unsent)) != progress:
                progress, progress_s = (len(left), len(unsent)), self.now()
            elif listed_s > progress_s + self.plan.settle_s:
                self.gave_up = True
                if unsent:
                    self.record.incident("Redis accepts no messages", unsent[0].key)
                break
            elif self.now() > max(listed_s, progress_s) + CHECK_S * (1 + len(messages) // 10_000):
                if any(one.kind == ONE_WAY and one.may_fail for one in left) or self.now() > progress_s + STUCK_S:
                    await self.read_dead_letters()
                listed_s = self.now()
            await asyncio.sleep(0.25)
        for message in messages:
            message.due_s = min(message.due_s, self.now())
        if left:
            self.note(f"gave up on {len(left)} messages, first {left[0]}; status: {await self.problems()}")

    async def expect_traffic(self) -> None:
        """Expect a new message of each kind, in both directions, to pass."""
        await self.expect([message for programs in self.programs.values() for message in programs.send_each_kind()])

    async def expect_all(self) -> None:
        await self.expect(list(self.record.open.values()))

    async def run_command(self, site: str, *words: str) -> tuple[int | None, list[bytes]]:
        """Run `rmb-peer` at a site, and return its exit code and the lines of its JSON output."""
        words = (str(self.plan.programs / "rmb-peer"), *words, "--json", "-r", self.groups[site].sentinel_url)
        pipes = {"stdin": asyncio.subprocess.DEVNULL, "stdout": asyncio.subprocess.PIPE}
        with (self._directory / "commands.log").open("a") as errors:
            process = await asyncio.create_subprocess_exec(*words, stderr=errors, **pipes)
        try:
            output, _ = await process.communicate()
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()
        return process.returncode, output.splitlines()

    async def status(self, site: str) -> dict[str, Any]:
        """For a release without `healthy`, exit code 0 stands for it."""
        code, lines = await self.run_command(site, "status")
        return {"healthy": code == 0, "problems": [{"text": f"exit code {code}"}]} | json.loads(b"".join(lines) or "{}")

    async def problems(self) -> list[str]:
        """What `status` reports at the sites that are not healthy."""
        statuses = dict(zip(SITES, await asyncio.gather(*map(self.status, SITES)), strict=True))
        return [
            f"{site}: {'; '.join(problem['text'] for problem in status['problems'])}"
            for site, status in statuses.items()
            if not status["healthy"]
        ]

    async def read_dead_letters(self) -> set[str]:
        """Record the new ones, and return the sites that have any."""
        listings = await asyncio.gather(*(self.run_command(site, "dead", "list") for site in SITES))
        for site, (_, lines) in zip(SITES, listings, strict=True):
            for number, letter in enumerate(map(json.loads, lines)):
                if (site, letter["id"]) not in self._letters:
                    self._letters.add((site, letter["id"]))
                    self._record_letter(site, letter)
                if number % 500 == 0:
                    await asyncio.sleep(0)  # the uplinks and the programs run in this loop
        return {site for site, (_, lines) in zip(SITES, listings, strict=True) if lines}

    def _record_letter(self, site: str, letter: dict[str, Any]) -> None:
        if letter["kind"] != "request":
            self.note(f"{site} has a dead letter of kind {letter['kind']}: {letter['reason']}")
            return
        key = letter["ref"]
        if key not in self.record.history.messages:  # the SDK chooses a `ref` of its own
            key = key_in(json.loads(base64.b64decode(letter["raw"]) or "{}").get("dat"))
        self.record.see("dead_letters", key, self.now() - (time.time() - letter["at_s"]) - 1, letter["reason"][:90])

    async def _start_redis(self, name: str, stack: AsyncExitStack) -> None:
        options = {"proxied": False, "down_after_ms": DOWN_AFTER_MS, "settings": ["repl-backlog-size 1mb"]}
        group = await stack.enter_async_context(replicated(self._directory / f"redis-{name}", 2, 3, **options))
        for sentinel in group.sentinels:  # else it rests for 30 s after a delay on a busy host
            await sentinel.client.execute_command("SENTINEL", "DEBUG", "tilt-trigger", 600_000)
        self.groups[name] = group

    def _sdk_program(self, site: str) -> Part:
        script, url = Path(__file__).with_name("sdk_program.py"), f"{self.groups[site].sentinel_url}?replicas=1"
        words = (str(self.plan.programs / "python"), "-P", str(script), url, site, str(3 - SITES[site]))
        part = Part(f"SDK program {site}", words)
        part.on_output = self.record.read_sdk_program
        return part

    def _read_log(self, name: str, text: str) -> None:
        self.note(f"{name}: {text}", "all")
        for pair in self.pairs.values():
            pair.read(name, text)
        for sign in ("Traceback (most recent call last)", "Redis has lost data"):
            if sign in text:
                self.record.incident(f"logged {sign!r}", name)

    async def _follow(self, name: str) -> None:
        group = self.groups[name]
        while True:
            port = await until_done(group.sentinels[0].primary_port)
            if port != group.primary.proxy.port:
                group.primary = next(node for node in group.nodes if node.proxy.port == port)
                self.note(f"Redis {name} has a new primary: {group.primary.folder.name}")
            await asyncio.sleep(0.2)

    async def _send_steadily(self) -> None:
        sent_s = 0.0
        while True:
            await asyncio.sleep(0.1)
            if self.now() >= sent_s + self.gap_s:
                sent_s = self.now()
                for programs in self.programs.values():
                    if not programs.unsent:
                        programs.send_each_kind()

    async def _watch_status(self) -> None:
        while True:
            await asyncio.sleep(CHECK_S)
            began_s = self.now()
            if any(message.accepted_s + STUCK_S <= began_s for message in self.record.open.values()):
                statuses = await asyncio.gather(*map(self.status, SITES))
                shown = [work for status in statuses if (work := _waiting_work(status))]
                self.record.history.statuses.append(Status(began_s, self.now(), not shown))
                self.note(f"a message is old; status: {shown or 'healthy'}")


def _waiting_work(status: dict[str, Any]) -> object:
    """What a status shows of an old message. That is no problem yet while it moves, or its deadline is far."""
    problems = [one["text"] for one in status["problems"] if not status["healthy"] or one.get("subject")]
    ages = [status.get("oldest_s", {}).get("rmb:outbox", 0), *(one["oldest_s"] for one in status.get("durable", ()))]
    return problems or [age_s for age_s in ages if age_s >= WAIT_S_MIN] or status.get("live", {}).get("serving")

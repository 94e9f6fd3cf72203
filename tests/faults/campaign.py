"""The campaign: two gateways, two relays, four Valkeys, two services, the lines between; faults; a verdict.

    programs -- Valkey A -- gateway A --lines-- relay 1 -- Valkey 1     (and the same to relay 2)
    programs -- Valkey B -- gateway B --lines-- relay 1, relay 2

Requests, durable messages, files, streams, cancellations and TCP connections go both ways. The driver chooses part,
fault and instant from a seed; the machine's own timing is its own.
"""

import asyncio
import random
import signal
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from rmb_peer.connections.core.limits import SILENCE_S
from tests.faults.connection_traffic import ConnectionSite
from tests.faults.extension_checker import CONNECTION, UNFINISHED, Findings, History, check
from tests.faults.extension_traffic import ExtensionSite
from tests.faults.network import SITES, Layout, Network, Tasks, open_lines
from tests.faults.parts import PROGRAMS, Line, Part
from tests.faults.programs_side import ProgramsSide
from tests.faults.route import LOOPBACK, Route
from tests.faults.verdict import Verdict, judge

BURST = 20
"""Requests in one push."""

OUTSTANDING_MAX = 1500
"""Requests of one site without an end, beyond which its programs wait."""

PAUSE_S_MAX = 2.0
"""Longest pause of a part."""

STALLED_S = 90.0
"""At the end, how long nothing may come back before the rest counts as lost; several times any time-out of ours."""


@dataclass(frozen=True, slots=True)
class Plan:
    """What to do.

    Attributes:
        requests: in all, half from each site.
        faults: how many.
        fault_gap_s: mean time between two.
        seed: of the driver's choices.
        workers: processes for signatures that each gateway has.
        programs: the directory with the product's programs.
        route: from the gateways to the relays.
        extensions: whether to add durable messages, streams and cancellations while the faults last; also connections
            and files, unless `programs` are those of another release.
    """

    requests: int
    faults: int
    fault_gap_s: float
    seed: int
    workers: int = 0
    programs: Path = PROGRAMS
    route: Route = LOOPBACK
    extensions: bool = False


@dataclass(frozen=True, slots=True)
class Report:
    """What happened.

    Attributes:
        verdict: the figures of the onlooker.
        faults: how often each fault struck, by "kind part".
        left_over: what was still in a list, outbox or directory of files at the end, by site and key.
        last_lines: what the parts logged last, by name; for a campaign that failed.
        extensions: what happened to durable messages, streams, cancellations and connections.
        events: the failovers and takeovers that the faults caused, and other observations.
        problems: failures that no single message shows.
    """

    verdict: Verdict
    faults: dict[str, int]
    left_over: dict[str, int]
    last_lines: dict[str, list[str]]
    extensions: Findings
    events: dict[str, int] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)

    @property
    def kills(self) -> int:
        return sum(count for name, count in self.faults.items() if name.startswith("kill"))

    @property
    def good(self) -> bool:
        return self.verdict.good and not (self.left_over or self.extensions.violations or self.problems)


class Campaign:
    """One run.

    Attributes:
        struck: faults so far.
        sides: the two sites' programs.
    """

    _side_class = ProgramsSide

    def __init__(self, plan: Plan, folder: Path) -> None:
        self.plan = plan
        self.struck = 0
        self.sides: list[ProgramsSide] = []
        self._folder = folder
        self._random = random.Random(plan.seed)
        self._faults: Counter[str] = Counter()
        self._parts: list[Part] = []
        self._lines: list[Line] = []
        self._histories = (History(), History())
        self._extension_sites: list[ExtensionSite] = []
        self._connection_sites: list[ConnectionSite] = []
        self._files: dict[str, Path] = {}

    @property
    def ended(self) -> int:
        """Requests that have come back so far."""
        return sum(side.answered for side in self.sides)

    async def run(self) -> Report:
        """Build everything, let it run, tear it down."""
        async with AsyncExitStack() as stack:
            network = await self._network(stack)
            tasks = await stack.enter_async_context(Tasks())
            self._parts = list(network.parts.values())
            self.sides = [self._side_class(name, network.client(name), self.plan.seed) for name in SITES]
            for name, twin in SITES.items() if self.plan.extensions and self.plan.programs == PROGRAMS else ():
                own, other = self._histories[twin - 1], self._histories[2 - twin]
                self._connection_sites.append(ConnectionSite(name, 3 - twin, self.plan.seed, own, other))
                network.parts[f"service {name}"].environment |= self._connection_sites[-1].environment
            for part in self._parts:
                part.on_log = partial(self._log, part.name)
                tasks.start(part.supervise())
            for side in self.sides:
                stack.push_async_callback(side.close)
                await side.ready()
            programs = [tasks.start(side.serve_and_collect()) for side in self.sides]
            for name, twin in SITES.items() if self.plan.extensions else ():
                own, other = self._histories[twin - 1], self._histories[2 - twin]
                files = self._files.get(name)
                site = ExtensionSite(name, network.client(name), 3 - twin, self.plan.seed, own, other, files)
                stack.push_async_callback(site.close)
                self._extension_sites.append(site)
                programs.append(tasks.start(site.run()))
            programs += [tasks.start(site.run()) for site in self._connection_sites]
            striking = tasks.start(self._strike_all())
            await asyncio.gather(*(self._push_all(index) for index in range(2)), striking)
            for site in self._extension_sites:
                site.sending = False
            await asyncio.gather(*(site.finish(STALLED_S) for site in self._connection_sites))
            await self._until_ended(programs)
            return await self._report()

    async def _network(self, stack: AsyncExitStack) -> Layout:
        self._lines = await open_lines(stack, self.plan.route)
        if self.plan.extensions and self.plan.programs == PROGRAMS:
            self._files = {name: self._folder / f"files-{name}" for name in SITES}
        flags = {name: ("--files", str(path)) for name, path in self._files.items()}
        return Network(self._folder, self._lines, self.plan.programs, self.plan.workers, flags)

    def _log(self, name: str, text: str) -> None:
        with (self._folder / "all.log").open("a") as file:
            file.write(f"{name}: {text}\n")

    async def _push_all(self, index: int) -> None:
        side, receiver = self.sides[index], 2 - index
        count = self.plan.requests // 2
        pace_s = self.plan.faults * self.plan.fault_gap_s / max(1, count / BURST)
        for start in range(0, count, BURST):
            while side.pushed - side.answered > OUTSTANDING_MAX:
                await asyncio.sleep(0.05)  # lets the world keep up
            await side.push(range(start, min(start + BURST, count)), receiver)
            await asyncio.sleep(pace_s)  # spreads the requests over the faults

    async def _strike_all(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(STALLED_S):
                while self.plan.extensions and not all(history.delivered for history in self._histories):
                    await asyncio.sleep(0.1)  # a fault before the first connection would hit no stream
                while self._connection_sites and not all(
                    any(one.accepted for one in history.connections.values()) for history in self._histories
                ):
                    await asyncio.sleep(0.1)
        for _ in range(self.plan.faults):
            await asyncio.sleep(self._random.expovariate(1 / self.plan.fault_gap_s))  # the gap between two faults
            self._strike()
            self.struck += 1

    def _strike(self) -> None:
        kind = self._random.choice(("kill", "kill", "kill", "pause", "cut"))
        if kind == "cut":
            here = self._random.choice(self._lines)
            here.cut()
            self._record(f"cut {here.name}")
            return
        part = self._random.choice(self._parts)
        self._record(f"{kind} {part.name}")
        if kind == "kill":
            part.signal(signal.SIGKILL)
            return
        part.signal(signal.SIGSTOP)
        pause_s = self._random.uniform(0.1, PAUSE_S_MAX)
        asyncio.get_running_loop().call_later(pause_s, part.signal, signal.SIGCONT)

    def _record(self, fault: str) -> None:
        self._faults[fault] += 1
        self._log("fault", fault)

    async def _until_ended(self, programs: Sequence["asyncio.Task[None]"]) -> None:
        """Wait until everything has come back, or nothing comes back any more."""
        loop = asyncio.get_running_loop()
        earlier, since_s = -1, loop.time()
        while outstanding := self._outstanding():
            if outstanding != earlier:
                earlier, since_s = outstanding, loop.time()
            elif loop.time() - since_s > STALLED_S + SILENCE_S * self._has_open_connection():
                break
            await asyncio.sleep(0.2)  # polls what real processes do
        await self._until_quiet(loop.time() + STALLED_S)
        for site in self._extension_sites:
            await site.read_the_rest()
        for task in programs:
            if task.done():
                task.result()
            task.cancel()

    def _has_open_connection(self) -> bool:
        """One whose other end has died may be reset only after `SILENCE_S`."""
        return f"{CONNECTION}: {UNFINISHED}" in check(self._histories).violations

    def _outstanding(self) -> int:
        return max(0, sum(side.pushed for side in self.sides) - self.ended) + check(self._histories).outstanding

    async def _until_quiet(self, give_up_at_s: float) -> None:
        """Outboxes and lists are emptied a moment after the last answer; a second answer would come with them."""
        while await self._left_over() and asyncio.get_running_loop().time() < give_up_at_s:
            await asyncio.sleep(0.1)  # polls what real processes do

    async def _left_over(self) -> dict[str, int]:
        sites = (*self.sides, *self._extension_sites)
        return {f"{s.name} {name}": count for s in sites for name, count in (await s.left_over()).items()}

    async def _report(self) -> Report:
        sent, answers, seen = [], [], []
        for side in self.sides:
            sent += [f"{side.name}:{number}" for number in range(side.pushed)]
            answers += await side.answers()
            seen += await side.seen()
        verdict = judge(sent, answers, seen)
        lines = {part.name: list(part.last_lines) for part in self._parts}
        faults = dict(sorted(self._faults.items()))
        return Report(verdict, faults, await self._left_over(), lines, check(self._histories))


async def run(plan: Plan, folder: Path, progress: Callable[[Campaign], None] = lambda _: None) -> Report:
    """Run a campaign.

    Args:
        plan: what to do.
        folder: for the data of all parts.
        progress: called now and then.
    """
    campaign = Campaign(plan, folder)
    running = asyncio.create_task(campaign.run())
    while not running.done():
        progress(campaign)
        await asyncio.wait([running], timeout=0.5)
    progress(campaign)
    return running.result()

"""The failover campaign: two of everything, and faults in all places at once.

    programs -- Redis A -- gateways A1, A2 --line-- relay 1, relay 2 --line-- gateways B1, B2 -- Redis B -- programs
                                                          Redis R

Each Redis is a primary, a lagging replica and a Sentinel. Faults come in waves, and a wave begins only when
both sites have a response to a new request. So faults hit flowing traffic as well as the recovery from other faults.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from random import Random

from tests.faults.campaign import STALLED_S, Campaign, Plan, Report
from tests.faults.failover_places import (
    NOT_PROMOTABLE,
    GatewayPlace,
    LinePlace,
    Place,
    RedisPlace,
    RelayPlace,
    ServicePlace,
)
from tests.faults.failover_programs import ConfirmedRedis, RecordingSide
from tests.faults.network import SITES, Layout, Tasks, twin_record
from tests.faults.parts import Line, Part, python
from tests.support.lean_processes import keep_bytecode
from tests.support.ports import server_port
from tests.support.programs import new_secret
from tests.support.replicated import Replicated, replicated
from tests.support.waiting import until

LAG_S = 0.005
"""Of every replica, between faults."""

DOWN_AFTER_MS = 700
PUSH_S = 0.1
"""Time between two plain requests of a site."""

BACKLOG = 30
"""With more requests outstanding, a site sends more slowly."""

WAVE_S = 6.0
"""How long a wave starts new faults."""

SPARED = 0.15
"""The chance that a wave leaves a place out, so that its processes have to survive the faults of the others."""

PROGRESS_S = 15.0


@dataclass(frozen=True, slots=True)
class FailoverPlan(Plan):
    """Requests are sent while the faults last, so `requests` is not used. `fault_gap_s` applies to each place.

    Attributes:
        waits: whether gateways, relays and services wait for the replica. The sites' own programs always do.
    """

    waits: bool = True


class FailoverNetwork:
    """Describes the processes; the caller supervises them."""

    def __init__(
        self,
        folder: Path,
        groups: Mapping[str, Replicated],
        domains: Sequence[str],
        plan: FailoverPlan,
        more_flags: Mapping[str, Sequence[str]] | None = None,
    ) -> None:
        """`domains` has the relay's name for each site. `more_flags` is by the name of a group."""
        more_flags = more_flags or {}
        self._groups = groups
        secrets = {twin: new_secret() for twin in SITES.values()}
        twins = folder / "twins.toml"
        twins.write_text("".join(twin_record(twin, secrets[twin], [domains[twin - 1]]) for twin in secrets))
        common = ["--registry", twins.absolute().as_uri(), "--log-format", "json"]
        common += ["--redis-replicas", "1"] if plan.waits else []
        self.relays: dict[Part, int] = {}
        for number in (1, 2):
            port = server_port()
            flags = ["-m", *domains, "--listen", f"127.0.0.1:{port}", "--redis", groups["R"].sentinel_url]
            flags += more_flags.get("R", ())
            words = (str(plan.programs / "rmb-relay"), *flags, "--drain-s", "1", *common)
            self.relays[Part(f"relay {number}", words)] = port
        self.gateways: dict[str, list[Part]] = {}
        self.services: list[Part] = []
        for site, twin in SITES.items():
            url = groups[site].sentinel_url
            flags = ["--relay", f"ws://{domains[twin - 1]}", "--redis", url, "--no-update", "--standby"]
            flags += more_flags.get(site, ())
            words, secret = (str(plan.programs / "rmb-peer"), *flags, *common), {"RMB_MNEMONIC": secrets[twin]}
            self.gateways[site] = [Part(f"gateway {site}{number}", words, secret) for number in (1, 2)]
            url += "?replicas=1" if plan.waits else ""
            self.services.append(Part(f"service {site}", python("tests.faults.worker", url)))
        parts = (*self.relays, *self.services, *(part for pair in self.gateways.values() for part in pair))
        self.parts = {part.name: part for part in parts}

    def client(self, site: str) -> ConfirmedRedis:
        return ConfirmedRedis(self._groups[site])


class FailoverCampaign(Campaign):
    """One run."""

    plan: FailoverPlan
    sides: list[RecordingSide]
    _side_class = RecordingSide

    def __init__(self, plan: FailoverPlan, folder: Path) -> None:
        super().__init__(plan, folder)
        self._events = Counter({"Redis failovers": 0, "gateway takeovers": 0})
        self._problems: list[str] = []
        self._unfinished: set[str] = set()
        self._places: list[Place] = []
        self._gateways: list[GatewayPlace] = []
        self._striking = True
        self._begin_s = time.monotonic()

    def progress(self) -> str:
        events = ", ".join(f"{count} {name}" for name, count in self._events.items())
        requests = f"{self.ended} of {sum(side.pushed for side in self.sides)} requests ended"
        return f"{self._now_s():4.0f} s  {self.struck} of {self.plan.faults} faults, {events}, {requests}"

    def _now_s(self) -> float:
        return time.monotonic() - self._begin_s

    async def _network(self, stack: AsyncExitStack) -> Layout:
        lines = [await stack.enter_async_context(Line(f"line {site}")) for site in SITES]
        options = {"lag_s": LAG_S, "down_after_ms": DOWN_AFTER_MS, "settings": [NOT_PROMOTABLE]}
        groups = {
            name: await stack.enter_async_context(replicated(self._folder / f"redis-{name}", 1, 1, **options))
            for name in (*SITES, "R")
        }
        tasks = await stack.enter_async_context(Tasks())
        for name, group in groups.items():
            place = RedisPlace(f"Redis {name}", group, self._events, partial(self._log, "event"))
            tasks.start(place.follow())
            self._places.append(place)
        network = FailoverNetwork(self._folder, groups, [line.domain for line in lines], self.plan)
        self._gateways = [GatewayPlace(f"site {site}", pair, self._events) for site, pair in network.gateways.items()]
        self._places += [*self._gateways, RelayPlace(network.relays, lines)]
        self._places += [ServicePlace(network.services), LinePlace(lines)]
        return network

    def _log(self, name: str, text: str) -> None:
        super()._log(f"{self._now_s():7.2f} {name}", text)
        for place in self._gateways:
            place.read(name, text)
        if self.plan.waits and "Redis has lost data" in text:
            self._problems.append(f"{name} reported a rollback of Redis at {self._now_s():.0f} s")
        if "Traceback (most recent call last)" in text:
            self._problems.append(f"{name} logged a traceback at {self._now_s():.0f} s")

    async def _push_all(self, index: int) -> None:
        side = self.sides[index]
        while self._striking:
            await side.push(range(side.pushed, side.pushed + 1), 2 - index)
            await asyncio.sleep(PUSH_S * (5 if side.pushed - side.answered > BACKLOG else 1))

    async def _strike_all(self) -> None:
        chances = {place: Random(f"{self.plan.seed} {place.name}") for place in self._places}
        try:
            await self._until_recovered()
            while self.struck < self.plan.faults:
                self._events["waves of faults"] += 1
                end_s = self._now_s() + WAVE_S
                async with asyncio.timeout(STALLED_S), asyncio.TaskGroup() as wave:
                    for place, chance in chances.items():
                        if chance.random() > SPARED:
                            wave.create_task(self._strike_place(place, chance, end_s))
                await self._until_recovered()
        except TimeoutError:
            waiting = ", ".join(sorted(self._unfinished)) or "no responses"
            self._problems.append(f"no recovery within {STALLED_S:.0f} s, at {self._now_s():.0f} s: {waiting}")
        self._striking = False

    async def _strike_place(self, place: Place, chance: Random, end_s: float) -> None:
        kinds, weights = list(place.faults), [weight for weight, _ in place.faults.values()]
        while True:
            await asyncio.sleep(chance.expovariate(1 / self.plan.fault_gap_s))
            with suppress(TimeoutError):
                await asyncio.wait_for(place.ready(), end_s - self._now_s())
            if self.struck == self.plan.faults or self._now_s() >= end_s:
                return
            (kind,) = chance.choices(kinds, weights)
            self.struck += 1
            self._faults[kind] += 1
            self._log("fault", fault := f"{kind}: {place.name}")
            self._unfinished.add(fault)
            await place.faults[kind][1](chance)
            self._unfinished.remove(fault)

    async def _until_recovered(self) -> None:
        """Wait until each site has the response to a new request, and every place can take a fault."""
        pushed = {side: side.pushed for side in self.sides}
        async with asyncio.timeout(STALLED_S):
            for place in self._places:
                self._unfinished.add(place.name)
                await place.ready()
                self._unfinished.remove(place.name)
            await until(lambda: all(side.newest >= count for side, count in pushed.items()))

    async def _report(self) -> Report:
        report = await super()._report()
        if report.verdict.errors:  # no request lives long enough to expire, so an error would hide a loss
            self._problems.append(f"plain requests ended with errors: {report.verdict.errors}")
        ended = sum(count for kind, count in self._faults.items() if _ends_a_program(kind))
        exits = {"exits without a fault": sum(part.starts - 1 for part in self._parts) - ended}
        return replace(report, events={**self._events, **exits}, problems=self._problems)


def _ends_a_program(kind: str) -> bool:
    return kind.startswith(("kill", "stop")) and kind.endswith(("gateway", "relay process", "service"))


async def run_failovers(plan: FailoverPlan, folder: Path, show: Callable[[str], None] = lambda _: None) -> Report:
    """Run a campaign in `folder`, and pass a line of progress to `show` now and then."""
    keep_bytecode()  # hundreds of processes start
    campaign = FailoverCampaign(plan, folder)
    running = asyncio.create_task(campaign.run())
    while not running.done():
        await asyncio.wait([running], timeout=PROGRESS_S)
        show(campaign.progress())
    return running.result()

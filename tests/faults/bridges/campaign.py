"""Runs one campaign: a publisher and a subscriber with their servers, traffic, faults, and the checker's samples.

Each stream and the bucket has its own sequence of faults, and one more sequence hits what they share. The seed fixes
the traffic and each sequence; how the sequences interleave depends on the machine.
"""

import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from pathlib import Path
from random import Random

from tests.faults.bridges import catalog, faults
from tests.faults.bridges.bridge import Bridge
from tests.faults.bridges.checker import Violation
from tests.faults.bridges.flows import Flow
from tests.faults.bridges.nats_server import NatsServer
from tests.faults.bridges.processes import Host, SetupFailed
from tests.faults.bridges.relay import Relay
from tests.faults.bridges.s3_server import Minio, S3Server, SeaweedFs
from tests.faults.bridges.traffic import MAX_PAYLOAD
from tests.faults.route import LOOPBACK, Route
from tests.support.waiting import PATIENCE_S

SAMPLE_EVERY_S = 1.5
LONG_FAULT_S = (42.0, 55.0)
"""Long enough for the second rule to apply. Every third fault of a sequence lasts this long."""
SHORT_FAULT_S = (0.5, 8.0)
RECOVERY_S = 45.0
"""How long the next fault waits for a target that is behind, so that it does not hide a wrong status."""
HEADER_BYTES = 4096
"""What the target's `max_payload` has in addition, for the bridge's headers."""


@dataclass(frozen=True, slots=True)
class Plan:
    """What to run.

    Attributes:
        programs: the directory of `rmb-peer` and `rmb-relay`.
        s3_server: the program of SeaweedFS, or of MinIO if `is_minio`.
        settle_s: how long the bridge may take to catch up after the faults.
        route: from the bridges to the relay.
    """

    seed: int
    duration_s: float
    programs: Path
    nats_server: Path
    s3_server: Path
    is_minio: bool = False
    faults: tuple[str, ...] = catalog.NAMES
    settle_s: float = 90.0
    flows: tuple[str, ...] = tuple(catalog.TRACKS)
    route: Route = LOOPBACK


@dataclass
class Report:
    """The result, which grows while the campaign runs.

    Attributes:
        flows: figures for each stream and bucket.
        commands: how often the campaign ran each operator command.
    """

    violations: list[Violation] = field(default_factory=list)
    faults: Counter[str] = field(default_factory=Counter)
    long_faults: Counter[str] = field(default_factory=Counter)
    commands: Counter[str] = field(default_factory=Counter)
    flows: dict[str, dict[str, int]] = field(default_factory=dict)


class Campaign:
    """One run. `timeline.log` in its directory lists faults, changes of the status and violations."""

    def __init__(self, plan: Plan, directory: Path, show: Callable[["Campaign"], None] = lambda campaign: None) -> None:
        self.plan = plan
        self.report = Report()
        self.phase = "starting"
        self.flows: list[Flow] = []
        self._directory = directory
        self._show = show
        self._start_s = time.monotonic()
        self._faults_end, self._end = threading.Event(), threading.Event()
        self._watchers: list[Future[None]] = []

    def now_s(self) -> float:
        return time.monotonic() - self._start_s

    def run(self) -> Report:
        """Run to the end.

        Raises:
            SetupFailed: a server or a bridge did not start, or a fault could not be injected.
        """
        with ExitStack() as cleanup:
            self._host = Host(self._directory, cleanup)
            self._show(self)
            self._start()
            threads = cleanup.enter_context(ThreadPoolExecutor(4 * len(self.flows) + 2))
            cleanup.callback(self._end.set)
            cleanup.callback(self._faults_end.set)
            self._watchers = [threads.submit(self._supervise)]
            self._watchers += [threads.submit(self._sample, flow) for flow in self.flows]
            if not self._wait_until(lambda: all(flow.is_settled for flow in self.flows), PATIENCE_S):
                raise SetupFailed(f"the bridge did not become healthy: {[flow.status.error for flow in self.flows]}")
            self._watchers += [threads.submit(self._follow_advice, flow) for flow in self.flows]
            self._start_s, self.phase = time.monotonic(), "faults"
            self._log("the faults begin")
            workers = [threads.submit(self._write, flow) for flow in self.flows]
            workers += [threads.submit(self._inject, flow, at) for at, flow in enumerate(self.flows)]
            workers.append(threads.submit(self._inject, None, 1))
            self._watchers += workers
            self._wait_until(lambda: False, self.plan.duration_s)
            self.phase = "catching up"
            self._faults_end.set()
            wait(workers)
            self._finish()
        return self.report

    def _start(self) -> None:
        plan, host = self.plan, self._host
        tracks = {name: catalog.TRACKS[name] for name in plan.flows}
        self._relay = Relay(host, plan.programs, plan.route)
        origin = self._start_servers("origin", MAX_PAYLOAD)
        target = self._start_servers("target", MAX_PAYLOAD + HEADER_BYTES)
        servers = {"publisher": origin, "subscriber": target} | {track.publisher: origin for track in tracks.values()}
        self._sites = {name: Bridge(host, name, plan.programs, *used) for name, used in servers.items()}
        for name, site in self._sites.items():
            site.join(self._relay.command("invite", "--for", name, "--once"))
        self._target = self._sites["subscriber"]
        is_odd = faults.ODD_TRAFFIC in plan.faults
        for name, track in tracks.items():
            flow = track.flow(name, self._sites[track.publisher], self._target, plan.seed, is_odd)
            flow.install()
            self.flows.append(flow)
        for site in self._sites.values():
            site.start()

    def _start_servers(self, place: str, max_payload: int) -> tuple[NatsServer, S3Server | None]:
        plan = self.plan
        nats = NatsServer(self._host, f"{place}-nats", plan.nats_server, max_payload)
        if not any(catalog.TRACKS[name].needs_s3 for name in plan.flows):
            return nats, None
        return nats, (Minio if plan.is_minio else SeaweedFs)(self._host, f"{place}-s3", plan.s3_server)

    def _wait_until(self, is_done: Callable[[], bool], timeout_s: float) -> bool:
        deadline_s = time.monotonic() + timeout_s
        while not is_done():
            for watcher in self._watchers:
                if watcher.done():
                    watcher.result()
            if time.monotonic() > deadline_s:
                return False
            self._show(self)
            time.sleep(0.5)
        return True

    def _log(self, *texts: str) -> None:
        with (self._directory / "timeline.log").open("a", errors="backslashreplace") as log:
            log.write(f"{time.strftime('%H:%M:%S')} {self.now_s():7.1f} {' '.join(texts)}\n")

    def _supervise(self) -> None:
        while not self._end.wait(0.3):
            self._host.supervise()

    def _write(self, flow: Flow) -> None:
        while not self._faults_end.wait(flow.write_every_s):
            flow.write()

    def _sample(self, flow: Flow) -> None:
        while not self._end.wait(SAMPLE_EVERY_S):
            error, known = flow.status.error, len(flow.checker.violations)
            flow.sample(self.now_s)
            if flow.status.error != error:
                self._log(f"{flow.name}: {len(flow.checker.missing)} missing, status: {flow.status.error or 'healthy'}")
            for violation in flow.checker.violations[known:]:
                self._log(f"{flow.name}: VIOLATION {violation.kind}: {violation.detail}")

    def _follow_advice(self, flow: Flow) -> None:
        """Do what an operator does: run the command that the status names, and nothing else."""
        while not self._end.wait(2 * SAMPLE_EVERY_S):
            for advice, words in flow.remedies.items():
                if advice in flow.status.error:
                    self._operate(*words)
                    self._end.wait(10)

    def _operate(self, *words: str) -> None:
        with self._target.process.in_use() as is_running:
            if not is_running:
                return  # the command would take the bridge's place, and keep it from starting
            done = self._target.command(*words)
        self.report.commands[words[0]] += 1
        self._log(f"bridge {' '.join(words)}: exit {done.returncode}: {(done.stdout + done.stderr).strip()[-300:]!r}")

    def _inject(self, flow: Flow | None, first_number: int) -> None:
        """Inject one sequence of faults. Every selected fault occurs once before any occurs again.

        The faults are numbered, and a number that is divisible by 3 gives a long one.
        """
        table = catalog.SHARED if flow is None else catalog.TRACKS[flow.name].faults
        origin = self._sites["publisher"] if flow is None else flow.origin
        scene = (origin, self._target, self._relay, flow, {one.name: one for one in self.flows})
        names = [name for name in table if name in self.plan.faults]
        label, pause_s = ("all", (10, 50)) if flow is None else (flow.name, (3, 8))
        random, deck, sleep = Random(f"{self.plan.seed} faults {label}"), [], self._faults_end.wait
        for number in count(first_number):
            if not names or sleep(random.uniform(*(pause_s if number > first_number else (3, 8)))):
                return
            deck = deck or random.sample(names, len(names))
            name, is_long = deck.pop(), number % 3 == 0
            seconds = random.uniform(*(LONG_FAULT_S if is_long else SHORT_FAULT_S))
            self._log(f"{label}: {name} begins")
            began_s = self.now_s()
            log = partial(self._log, f"{label}: {name}:")
            table[name](faults.Turn(Random(random.random()), seconds, sleep, self._operate, *scene, log))
            self._log(f"{label}: {name} ends")
            self.report.faults[name] += 1
            self.report.long_faults[name] += self.now_s() - began_s > LONG_FAULT_S[0]
            if flow is not None:
                self._await_recovery(flow)
                sleep(random.uniform(0, catalog.TRACKS[flow.name].rest_s))

    def _await_recovery(self, flow: Flow) -> None:
        self._faults_end.wait(2 * SAMPLE_EVERY_S)
        since_s = self.now_s()
        while self.now_s() < since_s + RECOVERY_S and not self._faults_end.wait(0.5):
            if not flow.status.error and all(one > since_s for one in flow.checker.missing.values()):
                return

    def _finish(self) -> None:
        self._log("the faults have ended")
        for flow in self.flows:
            flow.write()  # a subscription that has stopped for good must not pass as complete
            flow.sample(self.now_s)
        self._wait_until(lambda: all(flow.is_settled for flow in self.flows), self.plan.settle_s)
        statuses = {flow: flow.status for flow in self.flows}
        self.phase = "checking"
        self._show(self)
        self._end.set()
        for watcher in self._watchers:
            watcher.result()
        for flow in self.flows:
            flow.sample(self.now_s, use_cache=False)
            if not flow.is_current:
                raise SetupFailed(f"cannot read {flow.name} from its servers after the faults")
            flow.finish(self.now_s(), statuses[flow])
            self.report.violations += flow.checker.violations
            self.report.flows[flow.name] = {
                "written": flow.written,
                "at_origin": len(flow.contents[flow.origin]),
                "at_target": len(flow.contents[self._target]),
                "in_trash": flow.in_trash,
                "skipped": len(flow.checker.skipped),
                "overdue_samples": flow.checker.overdue_samples,
            }
        for site in self._sites.values():
            for detail in site.failed_commands:
                self.report.violations.append(Violation("command failed", site.name, round(self.now_s(), 1), detail))
        for process in (one.process for one in (*self._sites.values(), self._relay)):
            tracebacks = process.log.read_bytes().count(b"Traceback (most recent call last)")
            if process.exits or tracebacks:
                detail = f"exit codes {process.exits[:10]}, {tracebacks} tracebacks in {process.log.name}"
                self.report.violations.append(Violation("crash", process.name, round(self.now_s(), 1), detail))

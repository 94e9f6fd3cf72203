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
from itertools import count
from pathlib import Path
from random import Random

from tests.faults.bridges import faults
from tests.faults.bridges.bridge import Bridge
from tests.faults.bridges.checker import Violation
from tests.faults.bridges.flows import BucketFlow, Flow, StreamFlow
from tests.faults.bridges.nats_server import NatsServer
from tests.faults.bridges.processes import Host, SetupFailed, retry
from tests.faults.bridges.s3_server import Minio, SeaweedFs
from tests.faults.bridges.traffic import MAX_PAYLOAD
from tests.faults.route import LOOPBACK, Route
from tests.support.ports import server_port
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
    faults: tuple[str, ...] = faults.NAMES
    settle_s: float = 90.0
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
            threads = cleanup.enter_context(ThreadPoolExecutor(16))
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
        port = server_port()
        domain, address = f"{plan.route.connect}:{port}", f"{plan.route.listen}:{port}"
        flags = ("--domain", domain, "--listen", address, "--data", host.directory / "relay", "--no-federation")
        self._relay = host.start("relay", plan.programs / "rmb-relay", *flags)
        sides = []
        for name, place, max_payload in (
            ("publisher", "origin", MAX_PAYLOAD),
            ("subscriber", "target", MAX_PAYLOAD + HEADER_BYTES),
        ):
            nats = NatsServer(host, f"{place}-nats", plan.nats_server, max_payload)
            s3 = (Minio if plan.is_minio else SeaweedFs)(host, f"{place}-s3", plan.s3_server)
            sides.append(Bridge(host, name, plan.programs, nats, s3))
        for side in sides:
            retry(lambda side=side: side.register(domain))
        self._origin, self._target = sides
        common = (*sides, plan.seed, faults.ODD_TRAFFIC in plan.faults)
        # With a window of one second, the target's server does not hide a message that is sent twice.
        self.flows = [
            StreamFlow("ORDERS", *common, dedupe_s=1),
            StreamFlow("EVENTS", *common, dedupe_s=120),
            BucketFlow("reports", *common),
        ]
        for flow in self.flows:
            for side in sides:
                flow.create(side)
        self._origin.start([flow.publication for flow in self.flows])
        self._target.start([flow.subscription for flow in self.flows])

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

    def _log(self, text: str) -> None:
        with (self._directory / "timeline.log").open("a", errors="backslashreplace") as log:
            log.write(f"{time.strftime('%H:%M:%S')} {self.now_s():7.1f} {text}\n")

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
        done = self._target.command(*words)
        self.report.commands[words[0]] += 1
        self._log(f"bridge {' '.join(words)}: exit {done.returncode}: {(done.stdout + done.stderr).strip()[-300:]!r}")

    def _inject(self, flow: Flow | None, first_number: int) -> None:
        """Inject one sequence of faults. Every selected fault occurs once before any occurs again.

        The faults are numbered, and a number that is divisible by 3 gives a long one.
        """
        table = faults.SHARED if flow is None else faults.STREAM if isinstance(flow, StreamFlow) else faults.BUCKET
        names = [name for name in table if name in self.plan.faults]
        label, pause_s = ("all", (10, 50)) if flow is None else (flow.name, (3, 8))
        random, deck, sleep = Random(f"{self.plan.seed} faults {label}"), [], self._faults_end.wait
        for number in count(first_number):
            if not names or sleep(random.uniform(*pause_s)):
                return
            deck = deck or random.sample(names, len(names))
            name, is_long = deck.pop(), number % 3 == 0
            seconds = random.uniform(*(LONG_FAULT_S if is_long else SHORT_FAULT_S))
            self._log(f"{label}: {name} begins")
            began_s = self.now_s()
            sides = (self._origin, self._target, self._relay)
            table[name](faults.Turn(Random(random.random()), seconds, sleep, self._operate, *sides, flow))
            self._log(f"{label}: {name} ends")
            self.report.faults[name] += 1
            self.report.long_faults[name] += self.now_s() - began_s > LONG_FAULT_S[0]
            if flow is not None:
                self._await_recovery(flow)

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
            flow.checker.finish(self.now_s(), statuses[flow])
            self.report.violations += flow.checker.violations
            self.report.flows[flow.name] = {
                "written": flow.written,
                "at_origin": len(flow.contents[self._origin]),
                "at_target": len(flow.contents[self._target]),
                "skipped": len(flow.checker.skipped),
                "overdue_samples": flow.checker.overdue_samples,
            }
        for process in (self._origin.process, self._target.process, self._relay):
            tracebacks = process.log.read_bytes().count(b"Traceback (most recent call last)")
            if process.exits or tracebacks:
                detail = f"exit codes {process.exits[:10]}, {tracebacks} tracebacks in {process.log.name}"
                self.report.violations.append(Violation("crash", process.name, round(self.now_s(), 1), detail))

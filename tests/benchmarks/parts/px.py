"""Three px members: beside JetStream and a skeleton, with members that fail, and with a long history."""

import asyncio
import json
import math
import random
import shutil
import signal
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import pairwise
from pathlib import Path
from statistics import median

from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.px.commands.dev import NAMES, DemoCluster, _free_ports, _wait
from tests.benchmarks.machine import cpu_s, resident_bytes
from tests.benchmarks.parts.part import Part
from tests.benchmarks.px_load import PAYLOAD, load, to_jetstream, to_px
from tests.benchmarks.rounds import Case, Figures
from tests.benchmarks.settings import Settings
from tests.support.nats import connected, make_stream, nats_server

SOME, MANY = 160, 4800
PAUSE_S = 0.02
KILLS = 100
RESTS_AFTER_S = 2.0
HISTORY_BYTES = 1 << 30


class Cluster(DemoCluster):
    """Each member prints every message, into nothing."""

    def __init__(self, stack: AsyncExitStack, folder: Path, **log: object) -> None:
        super().__init__(folder, out="file:/dev/null", **log)
        stack.callback(shutil.rmtree, folder)
        stack.callback(self.end)

    def whole(self) -> list[str]:
        """Start who is missing, and wait until all are level. Returns the names, the leader's first."""
        for name in set(NAMES) - self.processes.keys():
            self.start(name)

        def level() -> bool:
            states = [self.status(name) for name in NAMES]
            well = all(one and one["votes"] and one["majority"] and not one["not_connected"] for one in states)
            return well and len({(one["leader"], one["number"]) for one in states}) == 1

        _wait(level, "the members are not level")
        leader = self.leader()
        return sorted(NAMES, key=lambda name: name != leader)

    def socket(self, name: str) -> Path:
        return self.folder / f"{name}.data" / "px.sock"

    def lines(self, names: Sequence[str] = (), reads: bool = False) -> list:
        return [to_px(self.socket(name), reads) for name in names or self.whole()]

    def pids(self) -> list[int]:
        return [process.pid for process in self.processes.values()]


def _case(group: str, name: str, *call, once: bool = False) -> Case:
    return Case(group, name, partial(asyncio.to_thread, *call), once)


def _for(seconds: float, pause_s: float = 0):
    def is_over(passed_s: float, _: int) -> bool:
        if pause_s:
            time.sleep(pause_s)
        return passed_s >= seconds

    return is_over


# --- beside others ----------------------------------------------------------------------------------------------------


async def _beside(stack: AsyncExitStack, folder: Path, settings: Settings) -> Sequence[Case]:
    quic, tcp = (Cluster(stack, folder / carrier, carrier=carrier, keep_bytes=1 << 28) for carrier in ("quic", "tcp"))
    makes = {
        "px": (quic.lines, quic.pids),
        "px over TCP": (tcp.lines, tcp.pids),
        "skeleton": _skeleton(Cluster(stack, folder / "skeleton")),
        "JetStream": await _jetstream(stack, folder),
    }
    rate = partial(_rate, settings.seconds)
    return [
        _case("px: idle", "px", _idle, quic, settings.watch_s, once=True),
        *(_case("px", f"{name}, 1 after a pause", rate, *make, 1, PAUSE_S) for name, make in makes.items()),
        *(_case("px", f"{name}, {n} open", rate, *make, n) for n in (1, SOME, MANY) for name, make in makes.items()),
        _case(
            "px", f"px, {SOME} reads at a follower", rate, lambda: quic.lines(quic.whole()[2:], True), quic.pids, SOME
        ),
        *(
            _case("px: follower", how, _follower, quic, how, settings.seconds)
            for how in ("well", "slow", "stopped", "killed")
        ),
    ]


def _rate(seconds: float, connect, pids, open_at_once: int, pause_s: float = 0) -> Figures:
    lines = connect()[::-1]  # a lone message goes to the leader
    before_s = sum(map(cpu_s, pids()))
    figures = load(lines, open_at_once, _for(seconds, pause_s))
    return figures | {"cpu_us": 1e6 * (sum(map(cpu_s, pids())) - before_s) / figures["count"]}


def _idle(cluster: Cluster, seconds: float) -> Figures:
    pid = cluster.processes[cluster.whole()[0]].pid
    time.sleep(RESTS_AFTER_S)
    before_s = cpu_s(pid)
    time.sleep(seconds)
    return {"percent": 100 * (cpu_s(pid) - before_s) / seconds, "mib": resident_bytes(pid) / (1 << 20)}


def _follower(cluster: Cluster, how: str, seconds: float) -> Figures:
    *others, follower = cluster.whole()
    process = cluster.processes[follower]
    if how == "killed":
        cluster.kill(follower)
    elif how == "stopped":
        process.send_signal(signal.SIGSTOP)
    over = threading.Event()

    def slow_down() -> None:
        while how == "slow" and not over.wait(0.005):
            process.send_signal(signal.SIGSTOP)
            over.wait(0.045)
            process.send_signal(signal.SIGCONT)

    slowing = threading.Thread(target=slow_down)
    slowing.start()
    try:
        return load(cluster.lines(others), SOME, _for(seconds))
    finally:
        over.set()
        slowing.join()
        process.send_signal(signal.SIGCONT)


def _skeleton(cluster: Cluster):
    for name in reversed(NAMES):
        command = [sys.executable, "-m", "tests.benchmarks.px_skeleton", str(cluster.config(name))]
        cluster.processes[name] = subprocess.Popen(command, cwd=Path(__file__).parents[3])
        _wait(cluster.socket(name).exists, "the skeleton does not start")
    return partial(cluster.lines, ["alpha"] * 3), cluster.pids


async def _jetstream(stack: AsyncExitStack, folder: Path):
    """Three servers, a stream with three replicas, and a sync for every write."""
    ports, servers = _free_ports(6), {}
    routes = [f"nats://127.0.0.1:{port}" for port in ports[:3]]
    for name, route, monitor in zip(NAMES, ports[:3], ports[3:], strict=True):
        lines = (
            f"jetstream {{ store_dir: {json.dumps(str(folder / name / 'jetstream'))}, sync_interval: always }}",
            f"cluster {{ name: order, listen: 127.0.0.1:{route}, routes: {json.dumps(routes)} }}",
            f"http: 127.0.0.1:{monitor}",
        )
        server = await stack.enter_async_context(nats_server(folder / name, "\n".join(lines)))
        servers[server._name] = server

    def state() -> dict:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://127.0.0.1:{ports[3]}/jsz") as answer:
            return json.load(answer)

    _wait(lambda: state().get("meta_cluster", {}).get("leader"), "JetStream has no leader")
    assert state()["config"]["sync_always"]
    async with connected(NatsLogin((server.url,))) as connection, asyncio.timeout(60):
        leader = None
        while not leader:
            await asyncio.sleep(0.5)
            with suppress(Exception):  # until the leader has heard of all three
                await make_stream(connection, "ORDER", "order", num_replicas=3)
                leader = (await connection.api("STREAM.INFO.ORDER"))["cluster"]["leader"]
    clients = [servers[name].port for name in sorted(servers, key=lambda name: name != leader)]
    pids = [int((folder / name / "nats.pid").read_text()) for name in NAMES]
    return lambda: list(map(to_jetstream, clients)), lambda: pids


# --- leaders that end -------------------------------------------------------------------------------------------------


async def _leaders(stack: AsyncExitStack, folder: Path, settings: Settings) -> Sequence[Case]:
    cluster, kills = Cluster(stack, folder / "leaders"), round(KILLS * settings.scale)
    return [
        _case("px: leader", "SIGKILL", _gaps, cluster, signal.SIGKILL, kills, once=True),
        _case("px: leader", "SIGKILL, while all rest", _gaps, cluster, None, kills // 10, once=True),
        _case("px: leader", "SIGTERM", _gaps, cluster, signal.SIGTERM, kills // 10, once=True),
    ]


def _gaps(cluster: Cluster, how: int | None, times: int) -> Figures:
    gaps_ms = sorted(_gap_ms(cluster, how) if how else _gap_at_rest_ms(cluster) for _ in range(times))
    return {
        "times": times,
        "p50_ms": median(gaps_ms),
        "p99_ms": gaps_ms[math.ceil(0.99 * times) - 1],
        "max_ms": gaps_ms[-1],
    }


def _gap_at_rest_ms(cluster: Cluster) -> float:
    """The wait for the first message after a silence, whose leader has just been killed."""
    leader, *followers = cluster.whole()
    time.sleep(RESTS_AFTER_S + random.uniform(0, 0.5))
    cluster.kill(leader)
    return load(cluster.lines([random.choice(followers)]), 1, _for(0))["max_ms"]


def _gap_ms(cluster: Cluster, how: int) -> float:
    """The longest wait of a client that writes at a follower, one message after the other."""
    leader, *followers = cluster.whole()
    process, at_s, signalled = cluster.processes[leader], random.uniform(0, 0.1), False

    def until(passed_s: float, _: int) -> bool:
        nonlocal signalled
        if passed_s > at_s and not signalled:
            signalled = True
            process.send_signal(how)
            return False
        return passed_s > at_s + 0.4 and process.poll() is not None

    gap_ms = load(cluster.lines([random.choice(followers)]), 1, until)["max_ms"]
    cluster.kill(leader)
    return gap_ms


# --- a long history ---------------------------------------------------------------------------------------------------


async def _history(stack: AsyncExitStack, folder: Path, settings: Settings) -> Sequence[Case]:
    size = int(HISTORY_BYTES * settings.scale)
    cluster = Cluster(stack, folder / "history", keep_bytes=max(2 * size, 1 << 28))
    well = Cluster(stack, folder / "well")
    return [_case("px: history", f"{size >> 20} MiB", _catch_up, cluster, well, size, settings.seconds)]


def _catch_up(cluster: Cluster, well: Cluster, size: int, seconds: float) -> Figures:
    """The rate before is that of a second cluster, a moment before: to fill the history takes half a minute."""
    *others, away = cluster.whole()
    load(cluster.lines(others), SOME, _for(0))
    cluster.whole()
    had = cluster.status(away)["number"]
    cluster.kill(away)
    count = load(cluster.lines(others), MANY, lambda _, count: count * len(PAYLOAD) >= size)["count"]
    before = load(well.lines(well.whole()[:2]), SOME, _for(seconds))
    cluster.start(away)
    _wait(lambda: cluster.status(away).get("carriers"), "it does not come back")
    _wait(lambda: cluster.status(away)["number"] > had, "it fetches nothing")
    steps = [(cluster.status(away)["number"], time.monotonic())]
    during = load(cluster.lines(others), SOME, _for(min(seconds, size / 200e6)))
    steps.append((cluster.status(away)["number"], time.monotonic()))
    for tenth in range(1, 11):
        _wait(lambda goal=count * tenth // 10: cluster.status(away)["number"] >= had + goal, "it is stuck")
    steps.append((cluster.status(away)["number"], time.monotonic()))
    beside, alone = ((b[0] - a[0]) * len(PAYLOAD) / 1e6 / (b[1] - a[1]) for a, b in pairwise(steps))
    cluster.whole()
    cluster.kill(away)
    began_s = time.monotonic()
    cluster.start(away)
    _wait(lambda: cluster.status(away), "it does not start")
    return {
        "alone_mb_s": alone,
        "mb_s": beside,
        "by_before": during["per_s"] / before["per_s"],
        "start_s": time.monotonic() - began_s,
    }


PARTS = (
    Part(
        "px", "one order on three members, beside JetStream", [_beside], lambda s: 15 + s.rounds * (3 + 20 * s.seconds)
    ),
    Part("px-leader", "the gap when px's leader is killed or stopped", [_leaders], lambda s: 3 + 165 * s.scale),
    Part(
        "px-history",
        "a px member catches up, and starts, with a long history",
        [_history],
        lambda s: s.rounds * (8 + 50 * s.scale),
    ),
)

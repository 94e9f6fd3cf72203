"""Run a steady load in the README's setup, then rest, and judge the use of memory, descriptors, keys and disk.

    python -m tests.benchmarks.soak soak.jsonl            runs for an hour, and writes a sample every 10 s
    python -m tests.benchmarks.soak soak.jsonl --judge    judges that file again, also during the run

Two things live for a day, which is longer than the run. So the journal's age is set to ten minutes, and the durable
messages have no idempotency keys.

Exit codes: 0 if all checks pass, 1 if one fails, 2 if the run was too short to judge.
"""

import argparse
import asyncio
import json
import os
import re
import signal
import sys
import time
from collections import Counter
from contextlib import AsyncExitStack, suppress
from dataclasses import asdict
from pathlib import Path
from tempfile import TemporaryDirectory

from rmb_peer.queues import keys
from rmb_peer.runtime.concurrency.tasks import Stopped, until_stopped
from rmb_peer.runtime.display.tables import print_table
from tests.benchmarks.machine import cpu_s, descriptors, resident_bytes
from tests.benchmarks.readme_network import CALLER, RECEIVER, ReadmeNetwork
from tests.benchmarks.soak.judge import REST_S, Sample, judge
from tests.benchmarks.soak.traffic import Traffic
from tests.support.ports import server_port
from tests.support.programs import Program

RATES = {"requests": 50, "durable": 5, "one-way": 5, "topic": 10, "connections": 2}
LOAD_S, SAMPLE_S = 2640, 10
MEASURED_KEYS_MAX = 100
MIB = 2**20


class Sampler:
    """Appends samples to a file, each as a line of JSON."""

    def __init__(self, file: Path, network: ReadmeNetwork, traffic: Traffic, tunnels: dict[str, Program]) -> None:
        self._file, self._ledgers, self._folder = file, traffic.ledgers, network.folder
        self._stores = {f"{name} Redis": one for name, one in network.machines.items()}
        self._programs = {name: one.program for name, one in network.machines.items()} | tunnels
        self._pids = {name: one.pid for name, one in self._programs.items()}
        self._pids |= {name: one.redis_pid for name, one in self._stores.items()}

    async def watch(self, phase: str, seconds: float) -> None:
        began_s, at_s = time.monotonic(), 0.0
        while at_s < seconds:
            await asyncio.sleep(min(SAMPLE_S, seconds - at_s))
            await self.take(phase, at_s := time.monotonic() - began_s)

    async def take(self, phase: str, at_s: float) -> None:
        used = {name: {} for name in self._pids}
        notes = {"processor_s": {"benchmark": time.process_time()}, "keys": {}, "problems": self._problems()}
        notes |= {"load average": os.getloadavg()[0], "memory kB": {}, "redis": {}}
        for name, pid in self._pids.items():
            with suppress(OSError, AssertionError):  # the process has ended
                found = {"memory MiB": resident_bytes(pid) / MIB, "descriptors": descriptors(pid)}
                used[name] = found | ({"objects": await self._objects(pid)} if name in self._programs else {})
                notes["processor_s"][name] = cpu_s(pid)
                notes["memory kB"][name] = _memory_kinds(pid)
        for name, one in self._stores.items():
            if used[name]:
                used[name]["keys"] = await one.redis.dbsize()
                used[name] |= {"data MiB": await one.stored_bytes() / MIB, "disk MiB": _disk_bytes(one.data) / MIB}
                notes["keys"][name] = await _key_bytes(one.redis)
                notes["redis"][name] = await _overhead(one.redis)
        sample = Sample(phase, at_s, used, {kind: one.counts for kind, one in self._ledgers.items()}, notes)
        with self._file.open("a") as file:
            print(json.dumps(asdict(sample)), file=file)

    async def _objects(self, pid: int) -> int:
        """Ask `probe/sitecustomize.py` in a process. One that hangs for five minutes counts as ended."""
        (answer := self._folder / str(pid)).unlink(missing_ok=True)
        os.kill(pid, signal.SIGUSR2)
        async with asyncio.timeout(300):
            while not answer.exists():
                os.kill(pid, 0)
                await asyncio.sleep(0.02)
        return int(answer.read_text())

    def _problems(self) -> dict[str, int]:
        """Return the most frequent errors of messages, and warnings in the logs."""
        found = sum((one.errors for one in self._ledgers.values()), Counter())
        for name, program in self._programs.items():
            found.update(f"{name}: {line['event']}" for line in program.events if line.get("level") != "info")
        return dict(found.most_common(20))


def _memory_kinds(pid: int) -> dict[str, int]:
    """Return the peak, and the memory by kind: allocated, mapped from files, or swapped out."""
    status = Path(f"/proc/{pid}/status").read_text()
    return {name: int(size) for name, size in re.findall(r"(VmHWM|RssAnon|RssFile|VmSwap):\s+(\d+)", status)}


async def _key_bytes(redis) -> dict[str, int]:
    """Return the size of the journal and of the other keys; of a sample of them, if there are many."""
    _, found = await redis.scan(count=MEASURED_KEYS_MAX)
    names = sorted({keys.JOURNAL, *(key.decode(errors="replace") for key in found)})
    pipeline = redis.pipeline(transaction=False)
    for name in names:
        pipeline.memory_usage(name, samples=0)
    return {name: size for name, size in zip(names, await pipeline.execute(), strict=True) if size}


async def _overhead(redis) -> dict[str, int]:
    """Return what Redis holds besides values. The journal compresses worse in more and smaller batches."""
    memory = {name: size for name, size in (await redis.info("memory")).items() if size and isinstance(size, int)}
    return memory | {"slow log": await redis.slowlog_len(), "journal batches": await redis.xlen(keys.JOURNAL)}


def _disk_bytes(folder: Path) -> int:
    total = 0
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError):  # a rewrite has just ended
            total += path.stat().st_size
    return total


async def run(folder: Path, file: Path, rates: dict[str, float], load_s: float, rest_s: float) -> None:
    """Start the network, and sample it before, during and after the load."""
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    async with AsyncExitStack() as stack, until_stopped() as tasks:
        network, near, far = ReadmeNetwork(stack, folder), server_port(), server_port()
        network.env["PYTHONPATH"] += f"{os.pathsep}{Path(__file__).parent / 'probe'}"
        network.env["SOAK_FOLDER"] = str(folder)
        await network.start("--journal-age", "600")
        traffic = Traffic(network, tasks, near)
        stack.callback((await asyncio.start_server(traffic.echo, "127.0.0.1", far)).close)
        serve = ("serve", "bench.tcp", "--tcp", f"127.0.0.1:{far}", "--config", folder / RECEIVER)
        forward = ("forward", f"127.0.0.1:{near}", RECEIVER, "bench.tcp", "--config", folder / CALLER)
        tunnels = {  # their timeouts outlast a stall of the machine
            "serve": await network.run("serving", "rmb_peer", *serve, "--lease", 300),
            "forward": await network.run("listening", "rmb_peer", *forward, "--timeout", 300),
        }
        await traffic.start()
        await traffic.warm_up(rates)
        sampler = Sampler(file, network, traffic, tunnels)
        await sampler.take("idle", 0)
        await asyncio.gather(traffic.load(rates, load_s), sampler.watch("load", load_s))
        await sampler.watch("rest", rest_s)
        raise Stopped


def show(samples: list[Sample]) -> int:
    """Print the findings, and return the exit code."""
    findings, words = judge(samples), {True: "passed", False: "FAILED", None: "not judged"}
    print_table(("subject", "check", "figures", "result"), [(*one[:3], words[one.passed]) for one in findings], ())
    for text, count in samples[-1].notes.get("problems", {}).items():
        print(f"{count} x {text}")
    results = Counter(one.passed for one in findings)
    print(", ".join(f"{count} {words[result]}" for result, count in results.items()))
    return 1 if results[False] else 2 if results[None] else 0


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.benchmarks.soak",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("file", type=Path, metavar="FILE", help="the samples")
    parser.add_argument("--judge", action="store_true", help="only judge the file")
    parser.add_argument("--load-s", type=float, default=LOAD_S, metavar="S", help="(default: %(default)s)")
    parser.add_argument("--rest-s", type=float, default=REST_S, metavar="S", help="(default: %(default)s)")
    for kind, rate in RATES.items():
        parser.add_argument(f"--{kind}", dest=kind, type=float, default=rate, metavar="N", help=f"per second ({rate})")
    flags = parser.parse_args(arguments)
    if not flags.judge:
        if flags.file.exists():
            parser.error(f"{flags.file} exists: add --judge, or name a new file")
        rates = {kind: getattr(flags, kind) for kind in RATES}
        with TemporaryDirectory(prefix="rmb-soak-") as folder, suppress(KeyboardInterrupt, asyncio.CancelledError):
            asyncio.run(run(Path(folder), flags.file, rates, flags.load_s, flags.rest_s))
    try:
        first, *others = (Sample(**json.loads(line)) for line in flags.file.read_text().split("\n")[:-1])
    except (OSError, ValueError, TypeError) as error:
        parser.error(f"{flags.file} has no samples: {error}")
    return show([first, *others])


if __name__ == "__main__":
    sys.exit(main())

"""Files of durable messages: memory, time for ten times the size, many small files, and a mobile link.

    python -m tests.benchmarks.files
    python -m tests.benchmarks.files large --mb 10

`large` sends files of one size, and then of ten times that. `small` compares the processor time of all processes for
files and for messages of 100 kB. `mobile` compares a file with plain TCP on an emulated link, and `thin` times small
messages beside a file on another; `rsync` times sets of files beside an rsync daemon, which neither encrypts nor syncs.
These three need root. The exit code is 1 if a figure exceeds its limit.
"""

import argparse
import asyncio
import base64
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from statistics import median

from rmb_peer.queues import keys
from tests.benchmarks.helper import BenchmarkFailed
from tests.benchmarks.machine import cpu_s, peak_resident_bytes, resident_bytes
from tests.benchmarks.readme_network import CALLER, RECEIVER, ReadmeNetwork
from tests.benchmarks.wan.link import obstacle
from tests.benchmarks.wan.profiles import PROFILES, Profile
from tests.benchmarks.wan.requests import tcp_s
from tests.benchmarks.wan.sites import Sites as WanSites
from tests.benchmarks.wan.sites import two_sites

LIMITS = {"growth_mib": 32, "ten_times_ratio": 11, "small_files_ratio": 2, "mobile_ratio": 1.15}
MB = 10**6
SMALL_BYTES = 100_000
MOBILE_BYTES = 30 * MB
COMMAND = "bench.file"
ROUNDS = 3
WAIT_S = 600

RSYNC_PORT = 8873
RSYNC_ROWS = {
    Profile("far", 200, 100, 0): {"40_of_300kb": (40, 300_000), "16_of_1mb_with_keys": (16, MB)},
    Profile("near", 0, 10_000, 0): {"400_of_5kb": (400, 5000), "300_of_100kb": (300, 100_000), "200mb": (1, 200 * MB)},
}

Figures = dict[str, float]


def request(to: str, **fields: object) -> str:
    options = {"keep": 3600, "one_way": True, "ret": "receipts", "receipt": "finished"}
    return json.dumps({"ver": 1, "now": 0, "exp": 600, "dst": [to], "cmd": COMMAND, "dat": "", **options, **fields})


def write(directory: bytes, name: str, size_bytes: int) -> str:
    with Path(os.fsdecode(directory), name).open("wb") as file:
        for at in range(0, size_bytes, MB):
            file.write(os.urandom(min(MB, size_bytes - at)))
        file.flush()
        os.fsync(file.fileno())
    return name


class Sites:
    """The README's network, with a program at each site."""

    def __init__(self, network: ReadmeNetwork) -> None:
        self.machines = network.machines
        self._caller, self._receiver = self.machines[CALLER].redis, self.machines[RECEIVER].redis

    async def file(self, name: str, size_bytes: int) -> str:
        """Write a file, and return its request."""
        return request(RECEIVER, file=write(await self._caller.get(keys.FILES_OUT), name, size_bytes))

    async def carry(self, requests: list[str]) -> float:
        """Return the seconds from the first push until the sender knows that all messages have finished."""
        began_s = time.monotonic()
        await asyncio.gather(self._push(requests), self._serve(len(requests)), self._until_finished(len(requests)))
        return time.monotonic() - began_s

    async def carry_file(self, name: str, size_bytes: int) -> tuple[float, float]:
        """Return the time for one file, and the processor time of all processes."""
        entry, before_s = await self.file(name, size_bytes), sum(self.cpu_s().values())
        return await self.carry([entry]), sum(self.cpu_s().values()) - before_s

    def cpu_s(self) -> Figures:
        return {name: sum(map(cpu_s, machine.pids)) for name, machine in self.machines.items()}

    async def _push(self, requests: list[str]) -> None:
        for one in requests:
            await self._caller.lpush(keys.LOCAL_REQUESTS, one)

    async def _serve(self, count: int) -> None:
        for _ in range(count):
            got = json.loads((await self._receiver.brpop(keys.command_list(COMMAND), WAIT_S))[1])
            await self._receiver.lpush(got["ret"], json.dumps({"ref": got["ref"], "dst": got["src"], "json": None}))

    async def _until_finished(self, count: int) -> None:
        while count:
            receipt = json.loads((await self._caller.brpop("receipts", WAIT_S))[1])
            if receipt["err"]:
                raise BenchmarkFailed(str(receipt["err"]))
            count -= receipt["receipt"] == "finished"


@asynccontextmanager
async def running(folder: Path) -> AsyncIterator[Sites]:
    async with AsyncExitStack() as stack:
        network = ReadmeNetwork(stack, folder)
        await network.start()
        sites = Sites(network)
        await sites.carry([await sites.file("first", 1)])
        yield sites


async def large(folder: Path, size_bytes: int) -> Figures:
    """Measure the time and each process's growth for a file, and for one of ten times its size."""
    async with running(folder) as sites:
        pids = {f"{name}_redis": machine.redis_pid for name, machine in sites.machines.items()}
        pids |= {name: machine.program.pid for name, machine in sites.machines.items()}
        idle = {name: resident_bytes(pid) for name, pid in pids.items()}
        figures = {}
        for label, size in (("first", size_bytes), ("second", 10 * size_bytes)):
            rounds = [await sites.carry_file(f"{label}-{number}", size) for number in range(ROUNDS)]
            figures[f"{label}_s"], figures[f"{label}_cpu_s"] = map(median, zip(*rounds, strict=True))
            growth = {name: (peak_resident_bytes(pid) - idle[name]) / 2**20 for name, pid in pids.items()}
            figures |= {f"{label}_{name}_mib": mib for name, mib in growth.items()}
    return figures | {"growth_mib": max(growth.values()), "ten_times_ratio": figures["second_s"] / figures["first_s"]}


async def small(folder: Path, count: int) -> Figures:
    """Measure the processor time of relay, gateways and their Redis servers."""
    figures = {}
    async with running(folder) as sites:
        messages = [request(RECEIVER, dat=base64.b64encode(os.urandom(SMALL_BYTES)).decode()) for _ in range(count)]
        files = [await sites.file(f"small-{number}", SMALL_BYTES) for number in range(count)]
        for label, requests in (("messages", messages), ("files", files)):
            before = sites.cpu_s()
            figures[f"{label}_s"] = await sites.carry(requests)
            await asyncio.sleep(3)  # deleting the files is part of their cost
            used = {f"{label}_{name}_cpu_s": now_s - before[name] for name, now_s in sites.cpu_s().items()}
            figures |= used | {f"{label}_cpu_s": sum(used.values())}
    return figures | {"small_files_ratio": figures["files_cpu_s"] / figures["messages_cpu_s"]}


def mobile(folder: Path) -> Figures:
    """Send the same bytes in turns by TCP and as a file, until it is in its service's list."""
    with two_sites(folder, PROFILES["mobile"], WAIT_S) as sites:
        sites.start_named_network()
        caller, receiver = sites.b.redis(), sites.a.redis()

        def file_s(name: str, size_bytes: int) -> float:
            entry = request(sites.a.name, file=write(caller.get(keys.FILES_OUT), name, size_bytes))
            began_s = time.monotonic()
            caller.lpush(keys.LOCAL_REQUESTS, entry)
            if receiver.brpop(keys.command_list(COMMAND), WAIT_S) is None:
                raise BenchmarkFailed("the file has not arrived")
            return time.monotonic() - began_s

        file_s("first", 1)
        rounds = [(tcp_s(sites, MOBILE_BYTES), file_s(str(number), MOBILE_BYTES)) for number in range(ROUNDS)]
    plain_s, took_s = map(median, zip(*rounds, strict=True))
    return {"mobile_tcp_s": plain_s, "mobile_file_s": took_s, "mobile_ratio": took_s / plain_s}


def thin(folder: Path) -> Figures:
    """Time small messages without a file on the link, and beside one."""
    with two_sites(folder, PROFILES["thin"], WAIT_S) as sites:
        sites.start_named_network()
        caller, receiver = sites.b.redis(), sites.a.redis()

        def message_s() -> float:
            began_s = time.monotonic()
            caller.lpush(keys.LOCAL_REQUESTS, request(sites.a.name, cmd="small"))
            if receiver.brpop(keys.command_list("small"), WAIT_S) is None:
                raise BenchmarkFailed("a small message has not arrived")
            return time.monotonic() - began_s

        idle_s = min(message_s() for _ in range(ROUNDS))
        caller.lpush(keys.LOCAL_REQUESTS, request(sites.a.name, file=write(caller.get(keys.FILES_OUT), "file", MB)))
        beside_s = [message_s()]
        while not receiver.exists(keys.command_list(COMMAND)):
            beside_s.append(message_s())
    return {"thin_idle_s": idle_s, "thin_median_s": median(beside_s), "thin_longest_s": max(beside_s)}


@contextmanager
def rsync_daemon(sites: WanSites, folder: Path) -> Iterator[Path]:
    """Run one at the site `a`, and yield the directory of its module `in`."""
    (target := folder / "rsync").mkdir()
    (settings := folder / "rsyncd.conf").write_text(f"[in]\npath={target}\nread only=no\nuid=0\ngid=0\n")
    daemon = sites.a.start("rsync", "rsync", "--daemon", "--no-detach", f"--port={RSYNC_PORT}", f"--config={settings}")
    sites.a.wait_for_port(RSYNC_PORT)
    yield target
    daemon.terminate()


def beside_rsync(folder: Path) -> Figures:
    """Send each set of files by rsync and as messages, until the last is in its service's list."""
    figures = {}
    for profile, rows in RSYNC_ROWS.items():
        (home := folder / profile.name).mkdir()
        with two_sites(home, profile, WAIT_S) as sites:
            sites.start_named_network()
            with rsync_daemon(sites, home):
                _both_s(sites, "first", 1, 1)
                for name, row in rows.items():
                    rounds = [_both_s(sites, f"{name}-{number}", *row) for number in range(ROUNDS)]
                    label = f"{profile.name}_{name}"
                    figures[f"{label}_rsync_s"], figures[f"{label}_s"] = map(median, zip(*rounds, strict=True))
    return figures


def _both_s(sites: WanSites, label: str, count: int, size_bytes: int) -> tuple[float, float]:
    caller, receiver = sites.b.redis(), sites.a.redis()
    out = caller.get(keys.FILES_OUT)
    names = [write(out, f"{label}-{number}", size_bytes) for number in range(count)]
    sites.b.enter()
    began_s = time.monotonic()
    subprocess.run(["rsync", "-r", out + b"/", f"rsync://{sites.a.address}:{RSYNC_PORT}/in"], check=True)
    rsync_s = time.monotonic() - began_s
    entries = [request(sites.a.name, file=name, **{"key": name} if "keys" in label else {}) for name in names]
    began_s = time.monotonic()
    caller.lpush(keys.LOCAL_REQUESTS, *entries)
    if not all(receiver.brpop(keys.command_list(COMMAND), WAIT_S) for _ in names):
        raise BenchmarkFailed("a file has not arrived")
    return rsync_s, time.monotonic() - began_s


def main() -> int:
    """Run as the arguments say, and print the figures as JSON."""
    parts = {
        "large": lambda folder: asyncio.run(large(folder, flags.mb * MB)),
        "small": lambda folder: asyncio.run(small(folder, flags.count)),
        "mobile": mobile,
        "thin": thin,
        "rsync": beside_rsync,
    }
    parser = argparse.ArgumentParser(
        prog="python -m tests.benchmarks.files",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("part", nargs="?", choices=parts, help="(default: all)")
    parser.add_argument("--mb", type=int, default=100, help="size of the first large file (default: %(default)s)")
    parser.add_argument("--count", type=int, default=1000, help="number of small files (default: %(default)s)")
    flags = parser.parse_args()
    figures: Figures = {}
    for name in [flags.part] if flags.part else parts:
        lacks = "install rsync" if name == "rsync" and not shutil.which("rsync") else None
        if name in ("mobile", "thin", "rsync") and (why := obstacle() or lacks):
            print(f"{name} is skipped: {why}", file=sys.stderr)
            continue
        with tempfile.TemporaryDirectory(prefix="rmb-bench-") as folder:
            figures |= parts[name](Path(folder))
    print(json.dumps({name: round(value, 2) for name, value in figures.items()}, indent=2))
    missed = [name for name, limit in LIMITS.items() if figures.get(name, 0) > limit]
    for name in missed:
        print(f"{name} exceeds {LIMITS[name]}", file=sys.stderr)
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())

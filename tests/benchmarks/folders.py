"""A folder that sends itself: its time beside Python's `send`, its idle cost, and a far link beside other tools.

    python -m tests.benchmarks.folders
    python -m tests.benchmarks.folders python --count 200

`python` compares `watch` with a program that sends the same files, until `serve --store` has stored them all.
`waiting` has 100,000 files in the folder, whose gateway is full. `far` has a round trip of 200 ms, and needs root,
rsync and Syncthing. The exit code is 1 if a figure exceeds its limit.
"""

import argparse
import asyncio
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path

from rmb_peer.sdk import Client
from tests.benchmarks.files import RSYNC_PORT, Figures, rsync_daemon
from tests.benchmarks.machine import cpu_s
from tests.benchmarks.readme_network import CALLER, RECEIVER, ReadmeNetwork
from tests.benchmarks.wan.link import obstacle
from tests.benchmarks.wan.profiles import Profile
from tests.benchmarks.wan.sites import Site, Sites, require, two_sites

LIMITS = {"watch_ratio": 1.5, "waiting_core_percent": 5}
SIZE_BYTES = 100_000
WAITING = 100_000
COMMAND = "bench.scan"
AT_ONCE = 64
SYNCTHING_PORT = 22000


def fill(folder: Path, label: str, count: int, size_bytes: int = SIZE_BYTES) -> list[Path]:
    folder.mkdir(exist_ok=True)
    paths = [folder / f"{label}-{number}.pdf" for number in range(count)]
    for path in paths:
        path.write_bytes(os.urandom(size_bytes))
    os.sync()
    return paths


def count_in(folder: Path) -> int:
    return sum(name.endswith(".pdf") for name in os.listdir(folder)) if folder.exists() else 0  # noqa: PTH208


async def beside_python(folder: Path, count: int) -> Figures:
    async def stored_s(total: int) -> float:
        while count_in(inbox / CALLER) < total:
            await asyncio.sleep(0.1)
        return time.monotonic() - began_s

    (inbox := folder / "inbox").mkdir()
    async with AsyncExitStack() as stack:
        network = ReadmeNetwork(stack, folder)
        await network.start()
        await network.run("serving", "rmb_peer", "serve", COMMAND, "--store", inbox, "--config", folder / RECEIVER)
        client = await stack.enter_async_context(Client(config=folder / CALLER))
        paths = fill(folder / "own", "python", count)
        began_s = time.monotonic()
        for at in range(0, count, AT_ONCE):
            group = paths[at : at + AT_ONCE]
            await asyncio.gather(*(client.send(RECEIVER, COMMAND, {"name": one.name}, file=one) for one in group))
        python_s = await stored_s(count)
        fill(folder / "scans", "watch", count)
        words = "watch", folder / "scans", RECEIVER, COMMAND, "--delete", "--settle", 0, "--config", folder / CALLER
        await network.run("watching", "rmb_peer", *words)
        began_s = time.monotonic()
        watch_s = await stored_s(2 * count)
    return {"python_s": python_s, "watch_s": watch_s, "watch_ratio": watch_s / python_s}


async def waiting(folder: Path, seconds: float) -> Figures:
    async with AsyncExitStack() as stack:
        network = ReadmeNetwork(stack, folder)
        await network.start("--durable-bytes-max", "1MiB")
        await network.machines[RECEIVER].program.stop()
        fill(folder / "scans", "scan", WAITING, 1)
        words = "watch", folder / "scans", RECEIVER, COMMAND, "--delete", "--settle", 0, "--config", folder / CALLER
        watcher = await network.run("files wait", "rmb_peer", *words)
        pids = {"watcher": {watcher.pid}, "gateway": network.machines[CALLER].pids}
        before = {name: sum(map(cpu_s, ones)) for name, ones in pids.items()}
        await asyncio.sleep(seconds)
        used = {name: 100 * (sum(map(cpu_s, ones)) - before[name]) / seconds for name, ones in pids.items()}
    return {"waiting_core_percent": used["watcher"], "waiting_gateway_core_percent": used["gateway"]}


def far(folder: Path, count: int) -> Figures:
    """Each tool gets the same files. Its time begins with its start at the sender, and ends with the last file."""

    def arrived_s(target: Path) -> float:
        require(f"the files in {target}", lambda: count_in(target) == count)
        return time.monotonic() - began_s

    with two_sites(folder, Profile("far", 200, 100, 0), 600) as sites:
        sites.start_named_network()
        fill(scans := folder / "scans", "scan", count)
        with rsync_daemon(sites, folder) as target:
            began_s = time.monotonic()
            sites.b.start("rsync", "rsync", "-r", f"{scans}/", f"rsync://{sites.a.address}:{RSYNC_PORT}/in")
            figures = {"far_rsync_s": arrived_s(target)}
        _configure_syncthing(sites, {sites.b: scans, sites.a: folder / "synced"})
        receiver = _start_syncthing(sites.a)
        sites.a.wait_for_port(SYNCTHING_PORT)
        began_s = time.monotonic()
        sender = _start_syncthing(sites.b)
        figures["far_syncthing_s"] = arrived_s(folder / "synced")
        for process in (sender, receiver):
            process.terminate()
        (inbox := folder / "inbox").mkdir()
        sites.a.start("serve", "rmb-peer", "serve", COMMAND, "--store", inbox)
        sites.a.wait_for_log("serve", "serving")
        began_s = time.monotonic()
        sites.b.start("watch", "rmb-peer", "watch", scans, sites.a.name, COMMAND, "--delete", "--settle", 0)
        return figures | {"far_watch_s": arrived_s(inbox / sites.b.name)}


def _configure_syncthing(sites: Sites, folders: dict[Site, Path]) -> None:
    """Pair two devices that use only each other's address."""
    ids = {}
    for site in sites:
        home = site.directory / "syncthing"
        subprocess.run(["syncthing", "generate", f"--home={home}"], check=True, capture_output=True)
        ids[site] = subprocess.check_output(["syncthing", f"--home={home}", "--device-id"], text=True).strip()
    members = "".join(f'<device id="{one}"/>' for one in ids.values())
    devices = "".join(
        f'<device id="{one}"><address>tcp://{site.address}:{SYNCTHING_PORT}</address></device>'
        for site, one in ids.items()
    )
    off = ("globalAnnounceEnabled", "localAnnounceEnabled", "relaysEnabled", "natEnabled", "crashReportingEnabled")
    options = "".join(f"<{name}>false</{name}>" for name in (*off, "startBrowser"))
    for site, path in folders.items():
        (path / ".stfolder").mkdir(parents=True)
        (site.directory / "syncthing/config.xml").write_text(
            f'<configuration version="36"><folder id="scans" path="{path}">{members}</folder>{devices}'
            f'<gui enabled="false"/><options><listenAddress>tcp://0.0.0.0:{SYNCTHING_PORT}</listenAddress>{options}'
            "<urAccepted>-1</urAccepted><autoUpgradeIntervalH>0</autoUpgradeIntervalH></options></configuration>"
        )


def _start_syncthing(site: Site) -> subprocess.Popen[bytes]:
    return site.start("syncthing", "syncthing", "serve", "--no-restart", f"--home={site.directory / 'syncthing'}")


def main() -> int:
    """Run as the arguments say, and print the figures as JSON."""
    parts = {
        "python": lambda folder: asyncio.run(beside_python(folder, flags.count)),
        "waiting": lambda folder: asyncio.run(waiting(folder, flags.seconds)),
        "far": lambda folder: far(folder, flags.count),
    }
    parser = argparse.ArgumentParser(
        prog="python -m tests.benchmarks.folders",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("part", nargs="?", choices=parts, help="(default: all)")
    parser.add_argument("--count", type=int, default=2000, help="number of files of 100 kB (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=180, help="length of `waiting` (default: %(default)s)")
    flags = parser.parse_args()
    figures: Figures = {}
    for name in [flags.part] if flags.part else parts:
        lacks = next((f"install {tool}" for tool in ("rsync", "syncthing") if not shutil.which(tool)), None)
        if name == "far" and (why := obstacle() or lacks):
            print(f"{name} is skipped: {why}", file=sys.stderr)
            continue
        with tempfile.TemporaryDirectory(prefix="rmb-bench-") as folder:
            figures |= parts[name](Path(folder))
    print(json.dumps({name: round(value, 2) for name, value in figures.items()}, indent=2))
    return int(any(figures.get(name, 0) > limit for name, limit in LIMITS.items()))


if __name__ == "__main__":
    sys.exit(main())

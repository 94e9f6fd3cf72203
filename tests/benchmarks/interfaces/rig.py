"""The README's network, and the programs that a group of rows starts on it."""

import asyncio
import os
import sys
import sysconfig
from asyncio.subprocess import PIPE, Process
from compileall import compile_dir
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from tempfile import mkdtemp

from tests.benchmarks.helper import BenchmarkFailed, output_of
from tests.benchmarks.machine import children, cpu_s
from tests.benchmarks.network_setup import WIRE_HOST
from tests.benchmarks.readme_network import CALLER, RECEIVER, ReadmeNetwork
from tests.support.ports import server_port
from tests.support.processes import ROOT

SCRIPTS = Path(sysconfig.get_path("scripts"))
PEER = SCRIPTS / "rmb-peer"
_PROGRAMS = (sys.executable, "-m", "tests.benchmarks.interfaces.programs")


class Skipped(Exception):
    """This machine lacks what a row needs."""


def check(holds: bool, what: str) -> None:
    if not holds:
        raise BenchmarkFailed(f"wrong {what}")


class Network(ReadmeNetwork):
    """Each site has a login. If it is `distant`, a delayed line leads to the relay."""

    async def open(self, *, distant: bool) -> None:
        self._distant = distant
        self.uncounted: set[int] = set()
        self.folder.mkdir()
        compile_dir(ROOT / "rmb_peer", quiet=1)  # as an installation does; else each command may compile its modules
        await self.start("--allow", "*:*")
        self.caller_url, self.receiver_url = await self.add_logins()
        self.caller, self.receiver = self.folder / CALLER, self.folder / RECEIVER

    async def start_relay(self):
        if not self._distant:
            return await super().start_relay()
        port, data = server_port(), self.folder / "relay"
        await Rig(self._stack, self).delay(WIRE_HOST, port, port)
        place = ("--domain", f"{WIRE_HOST}:{port}", "--listen", f"127.0.0.1:{port}", "--data", data, "--drain-s", "0")
        return await self._add("relay", await self.run("listening", "relay", "--network", "acme", *place), data)

    def cpu_s(self, pid: int) -> float:
        """Return the processor time of a process and its descendants, also of those that have ended."""
        if pid not in self.uncounted:
            with suppress(OSError):
                ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]  # cutime, cstime
                ended_s = sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")
                return cpu_s(pid) + ended_s + sum(map(self.cpu_s, children(pid)))
        return 0


class Rig:
    """What it starts ends with the stack, so that a group does not pay for the idle programs of earlier ones."""

    def __init__(self, stack: AsyncExitStack, network: Network) -> None:
        self.stack = stack
        self.network = network
        self.folder = Path(mkdtemp(dir=network.folder))
        self._started = {}

    async def once(self, start, *arguments):
        """Return the result of the first `start(rig, *arguments)`."""
        key = (start, *arguments)
        if key not in self._started:
            self._started[key] = asyncio.create_task(start(self, *arguments))
            self.stack.callback(self._started[key].cancel)
        return await asyncio.shield(self._started[key])  # other rows need it after this one's timeout

    async def start(self, *words: object, **options) -> Process:
        """Start a program that keeps running. It writes into `log`."""
        with (self.folder / "log").open("ab") as log:
            defaults = {"stdin": PIPE, "stdout": log, "stderr": log, "cwd": self.folder, "env": self.network.env}
            process = await asyncio.create_subprocess_exec(*map(str, words), process_group=0, **defaults | options)
        self.stack.push_async_callback(_end, process)
        return process

    async def program(self, role: str, *words: object) -> Process:
        return await self.start(*_PROGRAMS, role, *words)

    async def output(self, *words: object) -> str:
        return await output_of(Path(str(words[0])).name, *map(str, words), env=self.network.env)

    async def delay(self, host: str, port: int, target: int) -> None:
        self.network.uncounted.add((await self.program("line", host, port, target)).pid)
        await listening(port, host)

    async def bridge(self, site: Path, tables: str) -> Process:
        file = site / "bridge.toml"
        file.write_text(f"{(site / 'gateway.toml').read_text()}\n{tables}")
        return await self.start(PEER, "bridge", "--config", file)

    async def logged(self, text: str) -> None:
        while text not in (self.folder / "log").read_text(errors="replace"):
            await asyncio.sleep(0.1)

    def log_end(self) -> str:
        log = self.folder / "log"
        return log.read_text(errors="replace")[-1500:] if log.exists() else ""


async def listening(port: int, host: str = "127.0.0.1") -> None:
    while True:
        with suppress(ConnectionRefusedError):
            return (await asyncio.open_connection(host, port))[1].close()
        await asyncio.sleep(0.1)


async def _end(process: Process) -> None:
    with suppress(ProcessLookupError):
        process.terminate()
    with suppress(TimeoutError):
        await asyncio.wait_for(process.wait(), 3)
    with suppress(ProcessLookupError):
        process.kill()
    await process.wait()

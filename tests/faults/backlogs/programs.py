"""The programs of one row. They run in one directory, which also has their logs."""

import asyncio
import os
import shutil
import signal
import sys
import sysconfig
from asyncio.subprocess import DEVNULL
from contextlib import AsyncExitStack, suppress
from pathlib import Path

from rmb_peer.px.commands.bootstrap import make_cluster
from tests.benchmarks.helper import output_of
from tests.support.ports import server_port
from tests.support.processes import environment
from tests.support.waiting import PATIENCE_S, until

PYTHON = (sys.executable, "-m")
OFFICE = "office"
"""The reader's site."""


class Program:
    """A program that can be started again. It is up once it has logged the text `ready`, or created that file."""

    def __init__(self, log: Path, ready: str | Path, *words: object) -> None:
        self.log = log
        self.process: asyncio.subprocess.Process | None = None
        self._ready = ready
        self._words = list(map(str, words))

    @property
    def runs(self) -> bool:
        return self.process is not None and self.process.returncode is None

    async def start(self, stdin: int = DEVNULL, stdout: int = DEVNULL) -> None:
        with self.log.open("ab") as log:
            offset = log.tell()
            self.process = await asyncio.create_subprocess_exec(
                *self._words, cwd=self.log.parent, env=environment(), stdin=stdin, stdout=stdout, stderr=log
            )
        await until(lambda: not self.runs or self._is_ready(offset))
        assert self.runs, self.last_words()

    async def stop(self) -> None:
        assert self.runs, self.last_words()
        os.kill(self.process.pid, signal.SIGTERM)
        await self.ended()

    async def ended(self) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self.process.wait(), PATIENCE_S)
        assert self.process.returncode in (0, -signal.SIGTERM), self.last_words()

    async def restart(self) -> None:
        await self.stop()
        await self.start()

    async def end(self, number: signal.Signals) -> None:
        """Clean up with this signal, and with SIGKILL if that does not help."""
        for each in (number, signal.SIGKILL):
            if self.runs:
                with suppress(TimeoutError, ProcessLookupError):
                    os.kill(self.process.pid, each)
                    await asyncio.wait_for(self.process.wait(), PATIENCE_S)

    def _is_ready(self, log_offset: int) -> bool:
        if isinstance(self._ready, Path):
            return self._ready.exists()
        return self._ready.encode() in self.log.read_bytes()[log_offset:]

    def last_words(self) -> str:
        return f"{self.log.stem} has the exit code {self.process.returncode}: {self.log.read_text()[-2000:]}"


class Programs(dict[str, Program]):
    """The programs by name. They end with the stack."""

    def __init__(self, stack: AsyncExitStack, folder: Path) -> None:
        self.stack = stack
        self.folder = folder

    def add(
        self, name: str, ready: str | Path, *words: object, last_signal: signal.Signals = signal.SIGTERM
    ) -> Program:
        self[name] = Program(self.folder / f"{name}.log", ready, *words)
        self.stack.push_async_callback(self[name].end, last_signal)
        return self[name]

    def add_reader(self, module: str, *words: object) -> Program:
        """A reader notices SIGTERM only at its next message, and at the end there is none."""
        return self.add("reader", "reading", *PYTHON, f"{__package__}.{module}", *words, last_signal=signal.SIGKILL)

    def add_px_members(self, out: str = "none") -> None:
        """Add alpha, beta and gamma. `out` is the output of alpha."""
        names = ("alpha", "beta", "gamma")
        members = [f"{name}=127.0.0.1:{server_port()}" for name in names]
        files = make_cluster(self.folder / "px", members, {"in": [], "out": "none"})
        files[0].write_text(files[0].read_text().replace('"none"', f'"{out}"'))
        for name, file in zip(names, files, strict=True):
            self.add(name, file.with_suffix(".data") / "px.sock", *PYTHON, "rmb_peer.px", file)

    async def start_network(self, *sites: str) -> None:
        """Start a relay and join the sites, as in the project's README."""
        address = f"127.0.0.1:{server_port()}"
        data = ("--data", self.folder / "relay")
        place = ("--domain", address, "--listen", address, "--drain-s", 0)
        await self.add("relay", "listening", *PYTHON, "relay", "--network", "acme", *place, *data).start()
        for site in sites:
            invitation = await command("relay", "invite", "--for", site, "--once", *data)
            await command("rmb_peer", "join", invitation, "--folder", self.folder / site)

    async def start_gateway(self, site: str, *flags: object) -> None:
        words = ("--config", site, "--allow", "*:order.new,rmb.topic*", "--http", f"127.0.0.1:{server_port()}")
        await self.add(site, "gateway runs", *PYTHON, "rmb_peer", *words, *flags).start()

    async def start_nats(self, name: str, settings: str = "") -> str:
        """Start a server whose JetStream has the domain `name`, and return its URL."""
        address = f"127.0.0.1:{server_port()}"
        file = self.folder / f"{name}.conf"
        file.write_text(f'listen: "{address}"\njetstream {{ store_dir: "{name}", domain: "{name}" }}\n{settings}')
        binary = shutil.which("nats-server", path=sysconfig.get_path("scripts")) or "nats-server"
        await self.add(name, "Server is ready", binary, "-c", file).start()
        return f"nats://{address}"

    async def start_bridges(self, source_url: str, target_url: str, *, is_durable: bool) -> None:
        """Start a relay, and two bridges that copy the stream `BACKLOG` from the shop to the office."""
        await self.start_network("shop", OFFICE)
        publication = f'[[bridge.publish.subjects]]\nreaders = ["{OFFICE}"]\ndurable = {str(is_durable).lower()}'
        subscription = '[[bridge.subscribe.subjects]]\ntwin = "shop"'
        for site, url, entry in (("shop", source_url, publication), (OFFICE, target_url, subscription)):
            file = self.folder / site / "gateway.toml"
            with file.open("a") as settings:
                settings.write(f'\n[bridge.nats]\nserver = "{url}"\n{entry}\nsubject = "backlog"\nstream = "BACKLOG"\n')
            await self.add(site, "bridge runs", *PYTHON, "rmb_peer", "bridge", "--config", file).start()


async def command(*words: object) -> str:
    """Run one of our commands, and return its output."""
    return await output_of(str(words[1]), *PYTHON, *map(str, words), env=environment())

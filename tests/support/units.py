"""Programs that are restarted by the rules of their systemd units, without systemd."""

import asyncio
import re
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from rmb_peer.commands.shared.unit_file import Unit
from rmb_peer.commands.systemd.programs import PX, WORKER, Kind
from tests.support.processes import environment
from tests.support.waiting import PATIENCE_S, until

_NUMBERS = count()
_PROGRAMS = {"rmb-peer": ("-m", "rmb_peer"), "rmb-relay": ("-m", "relay")}


async def stop(services: Sequence[asyncio.Task[None]]) -> None:
    """Stop the services whose tasks `Supervised.start` has returned, and wait until their programs have exited."""
    for task in services:
        task.cancel()
    await asyncio.wait(services)


class Supervised:
    """One service, which runs in `folder` and keeps its log there. A worker's `words` are those of Python."""

    def __init__(self, kind: Kind, folder: Path, words: Sequence[str] = (), **variables: str) -> None:
        self.kind = kind
        self._folder = folder
        self._variables = variables
        first, *rest = (*kind.words, *words)
        self._words = (sys.executable, *_PROGRAMS.get(first, (first,)), *rest)
        unit = Unit(kind.name, kind.purpose, self._words, None, may_finish=kind is PX, is_foreign=kind is WORKER)
        self._rules = dict(re.findall(r"(?m)^(\w+)=(.*)$", unit.text()))
        assert self._rules["StartLimitIntervalSec"] == "0", "systemd would give up after a few restarts"
        self._log = folder / f"{kind.name}-{next(_NUMBERS)}.log"
        self._has_tried = False

    async def start(self, tasks: asyncio.TaskGroup) -> asyncio.Task[None]:
        """Return the supervising task once the program is ready, has complained, or has exited."""
        self._log.write_text("")
        self._has_tried = False
        task = tasks.create_task(self._supervise())
        await until(lambda: self._has_tried or re.search("(?i)refused|unavailable|cannot", self._log.read_text()))
        return task

    async def logs(self, text: str) -> None:
        """Wait until the log since `start` contains `text`."""
        await until(lambda: text in self._log.read_text())

    def has_traceback(self) -> bool:
        """Return whether the log since `start` shows an unhandled exception."""
        return "Traceback" in self._log.read_text()

    async def _supervise(self) -> None:
        with TemporaryDirectory() as short, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notices:
            notices.bind(f"{short}/notify")
            loop = asyncio.get_running_loop()
            loop.add_reader(notices, self._read_notice, notices)
            try:
                while self._restarts_after(code := await self._run(notices.getsockname())):
                    self._has_tried = True
                    await asyncio.sleep(float(self._rules["RestartSec"]))
                raise AssertionError(f"{self.kind.name} stays down after exit code {code}")
            finally:
                loop.remove_reader(notices)
                print(f"{self._log}:\n{self._log.read_text()}")

    def _read_notice(self, notices: socket.socket) -> None:
        self._has_tried |= b"READY=1" in notices.recv(4096)

    def _restarts_after(self, code: int) -> bool:
        is_prevented = str(code) in self._rules.get("RestartPreventExitStatus", "").split()
        return not is_prevented and {"always": True, "on-failure": code != 0}[self._rules["Restart"]]

    async def _run(self, notify_socket: str) -> int:
        variables = environment(NOTIFY_SOCKET=notify_socket, **self._variables)
        with self._log.open("ab") as log:
            process = await asyncio.create_subprocess_exec(
                *self._words, cwd=self._folder, env=variables, stdin=asyncio.subprocess.DEVNULL, stdout=log, stderr=log
            )
        try:
            return await process.wait()
        finally:
            with suppress(ProcessLookupError, TimeoutError):
                process.terminate()
                await asyncio.wait_for(process.wait(), PATIENCE_S)
            if process.returncode is None:
                process.kill()
                await process.wait()

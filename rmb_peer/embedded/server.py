"""Supervision of an embedded server process: start, restart after a crash, and graceful shutdown.

A lock keeps other programs out of the data directory. A killed program may have left its server running there. That
server is stopped before a new one starts.
"""

import asyncio
import logging
import os
import shutil
import signal
import sys
from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, ClassVar, Self

from rmb_peer.embedded import as_user
from rmb_peer.embedded.folder import OTHERS, EmbeddedServerFailed, close_to_others, lock_folder
from rmb_peer.runtime.files.directory_owner import as_owner, owner_of
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.processes.program import end_with_parent
from rmb_peer.runtime.processes.service_manager import extend_start

START_S_MAX = 15.0
"""Timeout for a server's first response.

Startup takes 12 to 40 ms on an idle machine. The timeout is extended while the server reports that it is loading data.
"""

LOADING_TOLD_S_FIRST = 1.0
LOADING_TOLD_EVERY_S = 10.0
"""Timing of the log messages that report a starting server's progress in loading its data.

The values are the seconds until the first message, and the seconds between later messages.
"""

STOP_S_MAX = 20.0
"""Timeout for a graceful shutdown, which flushes all data to disk. After it, the server is killed."""

RESTART_DELAY_S = 0.5
"""Delay before a crashed server is restarted."""

POLL_S = 0.01
"""Polling interval while a server starts or stops."""

_LOADING_POLL_S = 0.1
_START_ATTEMPTS_MAX = 3


def _without_rmb_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the environment without the `RMB_*` variables, some of which hold secrets."""
    return {name: value for name, value in variables.items() if not name.startswith("RMB_")}


class EmbeddedServer(ABC):
    """Base class for a supervised server that runs as a child process. Create it with a subclass's `start`.

    Attributes:
        name: the server's name in log messages, and the name of its log file.
        start_s_max: the timeout for its first response.
        private: the server's files in the directory, apart from its log file, that other users must not read.
        folder: the data directory.
    """

    name: ClassVar[str]
    start_s_max: ClassVar[float] = START_S_MAX
    private: ClassVar[tuple[str, ...]] = ()

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._owner = owner_of(folder)
        self._process: asyncio.subprocess.Process | None = None
        self._lock: BinaryIO | None = None
        self._stopping = False
        self._loading: str | None = None
        """Text that says how much of its stored data the starting server has loaded; `None` if it reports nothing.

        `_is_ready` sets it.
        """
        self._changing = asyncio.Lock()
        """Lock that keeps a restart and a shutdown of the server from overlapping."""

    @property
    def pid(self) -> int | None:
        """The process id of the current or most recent server process."""
        return self._process.pid if self._process else None

    async def keep_running(self) -> None:
        """Restart the server whenever it exits, until `stop` is called. Run this as a task."""
        while True:
            assert self._process is not None
            code = await self._process.wait()
            if self._stopping:
                return
            self._report(f"embedded {self.name} died, starting it again", code=code)
            await asyncio.sleep(RESTART_DELAY_S)
            try:
                async with self._changing:
                    if self._stopping:
                        return
                    await self._spawn()
            except (EmbeddedServerFailed, OSError) as error:
                self._report(f"embedded {self.name} did not start", reason=str(error))

    async def stop(self) -> None:
        """Shut the server down gracefully and release the directory lock. Safe to call twice."""
        self._stopping = True
        async with self._changing:
            await self._end_process()
        if self._lock is not None:
            self._lock.close()

    async def restart(self) -> None:
        """Kill the server, as a crash would, and start it again on the same port with its data."""
        await self.kill()
        await self._spawn()

    async def kill(self) -> None:
        """Kill the server, as a crash would."""
        assert self._process is not None
        if self._process.returncode is None:
            self._process.kill()
        await self._process.wait()

    async def _take_folder_and_start(self) -> Self:
        """Lock the data directory, stop any orphaned server, and start a new one.

        Raises:
            EmbeddedServerFailed: the server did not start, or another program uses the directory.
        """
        self._lock = lock_folder(self.folder)
        try:
            await self._stop_left_behind()
            await self._spawn_on_free_ports()
        except BaseException:
            self._lock.close()
            raise
        return self

    async def _spawn_on_free_ports(self) -> None:
        """Start the server, on other ports if another program took a chosen one before the server could bind it."""
        for _ in range(_START_ATTEMPTS_MAX - 1):
            try:
                return await self._spawn()
            except EmbeddedServerFailed:
                if not self._forget_taken_ports():
                    raise
        return await self._spawn()

    def _forget_taken_ports(self) -> bool:
        """If a port that `_command` chose is in use, make it choose again and return true."""
        return False

    @abstractmethod
    def _command(self) -> tuple[list[str], dict[str, str]]:
        """Return the server's command line and extra environment variables. May write configuration files."""

    @abstractmethod
    async def _is_ready(self) -> bool:
        """Return whether the started server is ready for clients."""

    @abstractmethod
    async def _stop_left_behind(self) -> None:
        """Stop a server that a killed program left running in this data directory.

        This is safe because the caller holds the directory lock, so no running program owns that server.
        """

    def _prepare_child(self) -> None:
        """Run in the server's process before exec: keep its files private, and make it exit with its parent."""
        os.umask(OTHERS)
        end_with_parent()

    async def _spawn(self) -> None:
        words, variables = self._command()
        if (owner := self._owner) is not None:
            ids = ",".join(map(str, (owner.user, owner.group, *owner.groups)))
            words = [sys.executable, "-I", "-S", as_user.__file__, ids, *words]
        close_to_others(self.folder, (*self.private, self._log_file().name))
        self._process = await asyncio.create_subprocess_exec(
            *words,
            env=_without_rmb_variables(os.environ) | variables,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.DEVNULL,
            start_new_session=True,  # Ctrl-C reaches only the parent, which stops the server gracefully
            preexec_fn=self._prepare_child,
        )
        try:
            await self._until_ready(self._process)
        except BaseException:
            await self.kill()
            raise

    async def _until_ready(self, process: asyncio.subprocess.Process) -> None:
        now_s = asyncio.get_running_loop().time
        tell_s = now_s() + LOADING_TOLD_S_FIRST
        try:
            async with asyncio.timeout(self.start_s_max) as timeout:
                while not await self._is_ready():
                    if process.returncode is not None:
                        raise EmbeddedServerFailed(f"{self.name} in {self.folder} {self._why_ended()}")
                    if self._loading is not None:
                        timeout.reschedule(now_s() + self.start_s_max)
                        extend_start()
                        if now_s() >= tell_s:
                            tell_s = now_s() + LOADING_TOLD_EVERY_S
                            self._report(f"embedded {self.name} is loading its data", logging.INFO, done=self._loading)
                    await asyncio.sleep(POLL_S if self._loading is None else _LOADING_POLL_S)
        except TimeoutError:
            raise EmbeddedServerFailed(
                f"{self.name} in {self.folder} did not respond within {self.start_s_max:g} s"
            ) from None

    async def _end_process(self) -> None:
        process = self._process
        if process is not None and process.returncode is None:
            process.send_signal(signal.SIGTERM)
            try:
                async with asyncio.timeout(STOP_S_MAX):
                    await process.wait()
            except TimeoutError:
                self._report(f"embedded {self.name} did not stop, killing it")
                process.kill()
                await process.wait()

    def _why_ended(self) -> str:
        """Return why the server exited during startup, as a phrase that follows its name in an error message."""
        with suppress(OSError):
            if not shutil.disk_usage(self.folder).free:
                return f"exited during startup, and its disk is full: free some space. {self._log_tail()}".rstrip()
        return f"exited during startup: {self._log_tail()}"

    def _log_tail(self) -> str:
        try:
            with as_owner(self.folder):
                return " ".join(self._log_file().read_text(errors="replace").split("\n")[-4:]).strip()
        except OSError as error:
            return str(error)

    def _log_file(self) -> Path:
        return self.folder / f"{self.name}.log"

    def _report(self, text: str, level: int = logging.ERROR, **fields: object) -> None:
        event(get_logger(self.name), level, text, folder=str(self.folder), **fields)

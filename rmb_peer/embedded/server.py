"""Starts an embedded server in its folder, starts it again when it dies, and stops it.

A lock on the folder keeps a second program out; a server that a killed program left behind is stopped first.
"""

import asyncio
import logging
import os
import signal
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import BinaryIO, ClassVar, Self

from rmb_peer.embedded.folder import OTHERS, EmbeddedServerFailed, close_to_others, lock_folder
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.program import end_with_parent
from rmb_peer.runtime.service_manager import extend_start

START_S_MAX = 15.0
"""Longest wait for the first answer; measured starts are 12 to 40 ms, a loaded machine needs more. A server that says
that it reads its data has as long as that takes."""

LOADING_TOLD_S_FIRST, LOADING_TOLD_EVERY_S = 1.0, 10.0
"""When the log says that a server still reads its data."""

STOP_S_MAX = 20.0
"""Longest wait for an orderly stop, which writes everything to disk; then it is killed."""

RESTART_DELAY_S = 0.5
"""Pause before a dead server is started again."""

POLL_S = 0.01
"""Pause between two checks of a server that starts or stops."""

_LOADING_POLL_S = 0.1


def _begin(tie: Callable[[], None] | None) -> None:
    """In the new process: what it writes is for us alone; `tie` lets it end with us."""
    os.umask(OTHERS)
    if tie is not None:
        tie()


def _without_ours(variables: Mapping[str, str]) -> dict[str, str]:
    """Without our settings, some of which are secrets."""
    return {name: value for name, value in variables.items() if not name.startswith("RMB_")}


class EmbeddedServer(ABC):
    """One running server.

    Attributes:
        name: what it is called in log lines, and the name of its log file.
        start_s_max: longest wait for its first answer.
        private: what it keeps in its folder, beside its log file.
        folder: where its data lives.
    """

    name: ClassVar[str]
    start_s_max: ClassVar[float] = START_S_MAX
    private: ClassVar[tuple[str, ...]] = ()

    def __init__(self, folder: Path) -> None:
        """Use the `start` of a subclass."""
        self.folder = folder
        self._process: asyncio.subprocess.Process | None = None
        self._lock: BinaryIO | None = None
        self._stopping = False
        self._loading: str | None = None
        """How far it is with reading its data; kept by `_is_ready`, `None` when it does not say so."""
        self._changing = asyncio.Lock()
        """Held while the server is started again or stopped, so that these do not overlap."""

    @property
    def pid(self) -> int | None:
        """Process id of the server that runs, or ran last."""
        return self._process.pid if self._process else None

    async def keep_running(self) -> None:
        """Start the server again whenever it dies, until `stop` is called; run this as a task."""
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
        """Stop the server after it has written everything to disk. Stopping twice is harmless."""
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
        """Become the owner of the folder, make room, start.

        Raises:
            EmbeddedServerFailed: it did not start, or another program uses the folder.
        """
        self._lock = lock_folder(self.folder)
        try:
            await self._stop_left_behind()
            await self._spawn()
        except BaseException:
            self._lock.close()
            raise
        return self

    @abstractmethod
    def _command(self) -> tuple[list[str], dict[str, str]]:
        """Program and arguments, and environment variables beside ours; may write what the server reads."""

    @abstractmethod
    async def _is_ready(self) -> bool:
        """Whether the server that was started answers."""

    @abstractmethod
    async def _stop_left_behind(self) -> None:
        """End the server of a program that was killed; we hold the lock, so there can be no other owner."""

    async def _spawn(self) -> None:
        words, variables = self._command()
        close_to_others(self.folder, (*self.private, self._log_file().name))
        self._process = await asyncio.create_subprocess_exec(
            *words,
            env=_without_ours(os.environ) | variables,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.DEVNULL,
            start_new_session=True,  # Ctrl-C is for us; we stop it in order
            preexec_fn=partial(_begin, end_with_parent),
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
            async with asyncio.timeout(self.start_s_max) as patience:
                while not await self._is_ready():
                    if process.returncode is not None:
                        raise EmbeddedServerFailed(f"{self.name} in {self.folder} {self._why_ended()}")
                    if self._loading is not None:
                        patience.reschedule(now_s() + self.start_s_max)
                        extend_start()
                        if now_s() >= tell_s:
                            tell_s = now_s() + LOADING_TOLD_EVERY_S
                            self._report(f"embedded {self.name} reads its data", logging.INFO, done=self._loading)
                    await asyncio.sleep(POLL_S if self._loading is None else _LOADING_POLL_S)
        except TimeoutError:
            raise EmbeddedServerFailed(
                f"{self.name} in {self.folder} gave no answer within {self.start_s_max:g} s"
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
        """Why the server ended instead of starting, behind its name."""
        return f"ended at once: {self._last_words()}"

    def _last_words(self) -> str:
        try:
            return " ".join(self._log_file().read_text(errors="replace").split("\n")[-4:]).strip()
        except OSError as error:
            return str(error)

    def _log_file(self) -> Path:
        return self.folder / f"{self.name}.log"

    def _report(self, text: str, level: int = logging.ERROR, **fields: object) -> None:
        event(get_logger(self.name), level, text, folder=str(self.folder), **fields)

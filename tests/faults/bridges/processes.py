"""Supervised processes on loopback."""

import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TypeVar

from tests.support.waiting import PATIENCE_S

T = TypeVar("T")


class SetupFailed(Exception):
    """The campaign could not do its own part; this says nothing about the bridge."""


class Unavailable(Exception):
    """A server is offline or rejected a request of the campaign."""


def retry(action: Callable[[], T]) -> T:
    """Repeat an action while its server is unavailable, for example because of another fault."""
    deadline_s = time.monotonic() + PATIENCE_S
    while True:
        try:
            return action()
        except Unavailable as error:
            if time.monotonic() > deadline_s:
                raise SetupFailed(f"still failing after {PATIENCE_S:g} s: {error}") from None
            time.sleep(0.3)


class Process:
    """A program that is restarted when it ends, unless a fault keeps it offline.

    Attributes:
        exits: the exit codes with which it ended by itself.
        signals: when it was sent which signal, by the wall clock.
    """

    def __init__(self, name: str, words: list[object], directory: Path, variables: dict[str, str]) -> None:
        self.name = name
        self.variables = variables
        self.log = directory / f"{name}.log"
        self.exits: list[int] = []
        self.signals: list[tuple[float, signal.Signals]] = []
        self._words = [str(word) for word in words]
        self._child: subprocess.Popen[bytes] | None = None
        self._holds = 0
        self._users = 0
        self._unused = threading.Condition()
        self._lock = threading.Lock()

    def supervise(self) -> None:
        """Start it if it should run and does not."""
        with self._lock:
            if self._child is not None and self._child.poll() is not None:
                self.exits.append(self._child.returncode)
                self._child = None
            if self._child is None and not self._holds:
                with self.log.open("ab") as log:
                    self._child = subprocess.Popen(
                        self._words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.log.parent,
                        env=self.variables, start_new_session=True,
                    )  # fmt: skip

    def send_signal(self, number: signal.Signals) -> None:
        with self._lock:
            if self._child is not None:
                self.signals.append((time.time(), number))
                self._child.send_signal(number)

    def stop(self, number: signal.Signals = signal.SIGKILL) -> None:
        """End it and keep it offline."""
        with self._lock:
            self._holds += 1
        with self._unused:
            self._unused.wait_for(lambda: not self._users, 30)
        with self._lock:
            child, self._child = self._child, None
            if child is not None:
                self.signals.append((time.time(), number))
                child.send_signal(number)
                child.send_signal(signal.SIGCONT)  # another fault may have paused it
                try:
                    child.wait(20)
                except subprocess.TimeoutExpired:
                    self.signals.append((time.time(), signal.SIGKILL))
                with suppress(ProcessLookupError):
                    os.killpg(child.pid, signal.SIGKILL)  # its workers, too
                child.wait()

    @contextmanager
    def in_use(self) -> Iterator[bool]:
        """Yield whether it runs. A fault waits up to 30 s for the end of the block before it stops the process."""
        with self._unused:
            self._users += 1
        try:
            yield self._child is not None and not self._holds
        finally:
            with self._unused:
                self._users -= 1
                self._unused.notify_all()

    @contextmanager
    def may_end(self) -> Iterator[None]:
        """It is no crash if it ends by itself during the block."""
        known = len(self.exits)
        yield
        del self.exits[known:]

    @contextmanager
    def offline(self, number: signal.Signals = signal.SIGKILL) -> Iterator[None]:
        """End it, and let it start again after the block."""
        self.stop(number)
        try:
            yield
        finally:
            with self._lock:
                self._holds -= 1


class Host:
    """The directory, ports and processes of one campaign; `cleanup` releases them."""

    def __init__(self, directory: Path, cleanup: ExitStack) -> None:
        self.directory = directory
        self.cleanup = cleanup
        self.processes: list[Process] = []
        self.variables = {
            "PATH": os.environ.get("PATH", os.defpath),
            "HOME": str(directory),
            "AWS_EC2_METADATA_DISABLED": "true",
        }

    def start(self, name: str, *words: object, **variables: str) -> Process:
        process = Process(name, list(words), self.directory, self.variables | variables)
        self.cleanup.callback(process.stop)
        process.supervise()
        self.processes.append(process)
        return process

    def run(self, *words: object) -> subprocess.CompletedProcess[str]:
        """Run a command to its end."""
        try:
            return subprocess.run(
                [str(word) for word in words], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False,
                cwd=self.directory, env=self.variables, timeout=PATIENCE_S,
            )  # fmt: skip
        except subprocess.TimeoutExpired as error:
            raise SetupFailed(str(error)) from None

    def output(self, *words: object) -> str:
        """The output of a command, which raises `Unavailable` if it fails."""
        done = self.run(*words)
        if done.returncode:
            raise Unavailable(f"{' '.join(done.args[:3])}: {(done.stdout + done.stderr).strip()[-500:]}")
        return done.stdout.strip()

    def supervise(self) -> None:
        for process in self.processes:
            process.supervise()

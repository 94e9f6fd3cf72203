"""Supervision of one child process of the demo network: start, log capture and stop."""

import asyncio
import contextlib
import os
import signal
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

from rmb_peer.commands.demo.log_lines import LineCutter, LogLine
from rmb_peer.commands.shared.secret import SECRET_VARIABLE
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.processes.interpreter import PYTHON, with_own_packages
from rmb_peer.runtime.processes.program import end_with_parent

LAST_LINES = 20
"""Number of final log lines shown for a dead process; enough for a stack trace."""

STOP_S_MAX = 15.0
"""Seconds allowed for a graceful shutdown before SIGKILL; a relay may need 10 s to drain its sessions."""

_CHUNK_BYTES = 64 * 1024

LineListener = Callable[[LogLine], None]


class PartFailed(Exception):
    """A demo process died or did not become ready. The message includes its last log lines."""


class Part:
    """A running child process of the demo network; create it with `start`.

    Attributes:
        name: such as `gateway-a`.
        pid: its process id.
    """

    def __init__(self, name: str, process: asyncio.subprocess.Process, listener: LineListener) -> None:
        self.name = name
        self.pid = process.pid
        self._process = process
        self._listener = listener
        self._last_lines: deque[str] = deque(maxlen=LAST_LINES)
        self._waiting: dict[str, asyncio.Future[LogLine]] = {}
        self._reader = asyncio.create_task(self._read())

    @property
    def exit_code(self) -> int | None:
        """The child's exit code, or `None` while it runs."""
        return self._process.returncode

    @classmethod
    async def start(
        cls,
        name: str,
        arguments: Sequence[str],
        folder: Path,
        listener: LineListener,
        secret: str | None = None,
    ) -> Self:
        """Start `python -P -m <arguments>`.

        Args:
            name: the display name.
            arguments: the module and its arguments.
            folder: the working directory; nothing is written there implicitly.
            listener: called with each line of the child's standard error.
            secret: a gateway's mnemonic; passed in the environment, which other users cannot read.
        """
        process = await asyncio.create_subprocess_exec(
            *PYTHON,
            "-m",
            *arguments,
            cwd=folder,
            env=_environment(os.environ, secret),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.PIPE,
            start_new_session=True,  # only the parent gets Ctrl-C, and stops the children in sequence
            preexec_fn=end_with_parent,
        )
        return cls(name, process, listener)

    async def until(self, event: str, timeout_s: float) -> LogLine:
        """Wait for the child process to log a line whose `event` field (its constant log message) is `event`; return
        the line.

        Raises:
            PartFailed: the child died, or the timeout expired.
        """
        future = self._waiting.setdefault(event, asyncio.get_running_loop().create_future())
        either: set[asyncio.Future[Any]] = {future, self._reader}
        await asyncio.wait(either, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        if future.done():
            return future.result()
        if self._reader.done():
            raise await self.death()
        raise PartFailed(f"{self.name} did not log {event!r} within {timeout_s:g} s.{self._log_tail()}")

    async def death(self) -> PartFailed:
        """Wait for the child to exit, and return an exception with its exit status and last log lines."""
        await asyncio.wait({self._reader})
        code = await self._process.wait()
        how = f"was ended by {signal.Signals(-code).name}" if code < 0 else f"ended with exit code {code}"
        return PartFailed(f"{self.name} {how}.{self._log_tail()}")

    async def stop(self) -> None:
        """Send SIGTERM and wait; kill the child after `STOP_S_MAX`. Idempotent."""
        if self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                self._process.send_signal(signal.SIGTERM)
            try:
                async with asyncio.timeout(STOP_S_MAX):
                    await self._process.wait()
            except TimeoutError:
                self.kill()
        await asyncio.wait({self._reader})

    def kill(self) -> None:
        """Kill the child with SIGKILL."""
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()

    async def _read(self) -> None:
        assert self._process.stderr is not None
        cutter = LineCutter(self.name)
        while chunk := await self._process.stderr.read(_CHUNK_BYTES):
            for line in cutter.feed(chunk):
                self._handle(line)
        for line in cutter.end():
            self._handle(line)
        await self._process.wait()

    def _handle(self, line: LogLine) -> None:
        self._last_lines.append(line.text)
        future = (
            self._waiting.setdefault(line.event, asyncio.get_running_loop().create_future()) if line.event else None
        )
        if future is not None and not future.done():
            future.set_result(line)
        self._listener(line)

    def _log_tail(self) -> str:
        return "".join(f"\n  {line}" for line in self._last_lines) if self._last_lines else " It logged nothing."


async def output_of(arguments: Sequence[str], folder: Path, timeout_s: float, text: str = "") -> str:
    """Run `python -P -m <arguments>` in `folder` with `text` as its input, and return its standard output.

    Raises:
        PartFailed: the command failed, or the timeout expired.
    """
    pipe = asyncio.subprocess.PIPE
    name = " ".join(arguments)
    process = await asyncio.create_subprocess_exec(
        *PYTHON, "-m", *arguments, cwd=folder, env=_environment(os.environ, None), stdin=pipe, stdout=pipe, stderr=pipe,
        start_new_session=True, preexec_fn=end_with_parent,
    )  # fmt: skip
    try:
        async with asyncio.timeout(timeout_s):
            out, errors = await process.communicate(text.encode())
    except TimeoutError:
        raise PartFailed(f"`{name}` did not end within {timeout_s:g} s") from None
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()
    if process.returncode:
        raise PartFailed(f"`{name}` ended with exit code {process.returncode}: {errors.decode(errors='replace')}")
    return out.decode()


async def together(jobs: Iterable[Coroutine[Any, Any, object]]) -> None:
    """Run jobs at once. The first failure cancels the others and is raised as it is, not in a group."""
    tasks = [asyncio.create_task(job) for job in jobs]
    try:
        await asyncio.gather(*tasks)
    finally:
        await end_tasks(tasks)


def _environment(base: Mapping[str, str], secret: str | None) -> dict[str, str]:
    """Return the environment for a child process of the demo: `base` without its `RMB_` variables.

    This package's import path is added, and `secret`, if given, is set as `RMB_MNEMONIC`.
    """
    made = with_own_packages({name: value for name, value in base.items() if not name.startswith("RMB_")})
    if secret is not None:
        made[SECRET_VARIABLE] = secret
    return made

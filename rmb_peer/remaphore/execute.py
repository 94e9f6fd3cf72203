"""Runs the program that remaphore starts when it receives a message, and captures its output (spec remaphore 12)."""

import asyncio
import errno
import os
import shutil
import signal
from asyncio.subprocess import DEVNULL
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from rmb_peer.runtime.processes import program as programs
from rmb_peer.runtime.processes.executable import obstacle

NOT_RUN = -1
"""Exit code of a command that was killed by a signal or could not be started."""


@dataclass(frozen=True, slots=True)
class ProgramResult:
    """The exit code and output of the program that remaphore runs when it receives a message.

    Attributes:
        exit_code: 0 to 255, or -1 if the program was killed by a signal or could not be started.
        output: stdout and stderr, interleaved, up to the size limit.
        left_out: the number of output bytes dropped beyond that limit.
        failure: the error text, worded as a Go program would report it; empty for exit code 0.
        may_start_later: the program could not be started, and the message is not the reason.
    """

    exit_code: int
    output: bytes = b""
    left_out: int = 0
    failure: str = ""
    may_start_later: bool = field(default=False, kw_only=True, compare=False)


async def run(
    argv: Sequence[bytes],
    environment: Mapping[bytes, bytes],
    keep_bytes: int,
    stop: asyncio.Event,
    *,
    captures: bool = True,
    may_finish: bool = False,
) -> ProgramResult:
    """Run a command in a new session with empty stdin, and capture its output.

    The output ends when every process has closed it, which may be after the command exits.

    Args:
        argv: the command and its arguments. A name without a slash is looked up in this process's PATH.
        environment: the command's complete environment.
        keep_bytes: the maximum output to keep.
        stop: when set, the command and its descendants are killed.
        captures: if false, discard the output, and return as soon as the command exits.
        may_finish: `stop` kills nothing; it only ends the wait for output after the command has exited.

    Returns:
        the result, also if the command could not be started.
    """
    executable = argv[0] if b"/" in argv[0] else os.fsencode(shutil.which(os.fsdecode(argv[0])) or b"")
    name = os.fsdecode(argv[0])
    if not executable:
        return ProgramResult(
            NOT_RUN, failure=f'exec: "{name}": executable file not found in $PATH', may_start_later=True
        )
    kept = bytearray()
    left_out = 0

    def keep(data: bytes) -> None:
        nonlocal left_out
        room = keep_bytes - len(kept)
        kept.extend(data[:room])
        left_out += max(0, len(data) - room)

    try:
        if captures:
            code = await programs.run(
                argv,
                environment,
                keep,
                stop=stop,
                executable=executable,
                may_finish=may_finish,
            )
        else:
            code = await _run_without_output(argv, environment, executable, asyncio.Event() if may_finish else stop)
    except ValueError:
        return ProgramResult(NOT_RUN, failure="exec: environment variable contains NUL")
    except OSError as error:
        reason = obstacle(os.fsdecode(executable))
        text = (error.strerror or str(error)).lower() + (f" ({reason})" if reason else "")
        return ProgramResult(NOT_RUN, failure=f"fork/exec {name}: {text}", may_start_later=error.errno != errno.E2BIG)
    return ProgramResult(code if code >= 0 else NOT_RUN, bytes(kept), left_out, _failure(code))


async def _run_without_output(
    argv: Sequence[bytes], environment: Mapping[bytes, bytes], executable: bytes, stop: asyncio.Event
) -> int:
    """Run a command with no pipe, which a background process would hold open, or die of when it is closed."""
    process = await asyncio.create_subprocess_exec(
        *argv,
        executable=executable,
        env=environment,
        stdin=DEVNULL,
        stdout=DEVNULL,
        stderr=DEVNULL,
        start_new_session=True,
    )
    exited = asyncio.ensure_future(process.wait())
    stopped = asyncio.ensure_future(stop.wait())
    try:
        await asyncio.wait({exited, stopped}, return_when=asyncio.FIRST_COMPLETED)
    finally:
        stopped.cancel()
        if process.returncode is None:
            programs.kill_group(process.pid)
        await asyncio.wait({exited}, timeout=programs.REAP_S_MAX)
    return -signal.SIGKILL if process.returncode is None else process.returncode


def _failure(code: int) -> str:
    if code == 0:
        return ""
    if code > 0:
        return f"exit status {code}"
    return f"signal: {(signal.strsignal(-code) or str(-code)).lower()}"

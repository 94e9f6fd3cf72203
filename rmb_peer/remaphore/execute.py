"""Runs the program that remaphore starts when it receives a message, and captures its output (spec remaphore 12)."""

import asyncio
import errno
import os
import shutil
import signal
from asyncio.subprocess import DEVNULL
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field

from rmb_peer.runtime import program as programs
from rmb_peer.runtime.executable import obstacle
from rmb_peer.runtime.former_names import keep_former_names
from rmb_peer.runtime.tasks import is_set_within

keep_former_names(__name__)

NOT_RUN = -1
"""Exit code of a command that was killed by a signal or could not be started."""

LATE_OUTPUT_S = 1.0
"""Seconds after the command's exit for which output still counts, as from a filter such as `tee`."""

_READ_BYTES = 64 * 1024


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
) -> ProgramResult:
    """Run a command in a new session with empty stdin, and capture its output.

    The output ends when every process has closed it, or `LATE_OUTPUT_S` after the command has exited.

    Args:
        argv: the command and its arguments. A name without a slash is looked up in this process's PATH.
        environment: the command's complete environment.
        keep_bytes: the maximum output to keep.
        stop: when set, the command and its descendants are killed.
        captures: if false, discard the output, and return as soon as the command exits.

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
        async with _output_pipe(keep) if captures else nullcontext(DEVNULL) as output:
            code = await _run_until_exit(argv, environment, executable, stop, output)
    except ValueError:
        return ProgramResult(NOT_RUN, failure="exec: environment variable contains NUL")
    except OSError as error:
        reason = obstacle(os.fsdecode(executable))
        text = (error.strerror or str(error)).lower() + (f" ({reason})" if reason else "")
        return ProgramResult(NOT_RUN, failure=f"fork/exec {name}: {text}", may_start_later=error.errno != errno.E2BIG)
    return ProgramResult(code if code >= 0 else NOT_RUN, bytes(kept), left_out, _failure(code))


@asynccontextmanager
async def _output_pipe(keep: Callable[[bytes], None]) -> AsyncIterator[int]:
    """Yield the descriptor of a pipe whose data goes to `keep`. A background process may hold it beyond the block."""
    loop = asyncio.get_running_loop()
    closed = asyncio.Event()
    reading, writing = os.pipe()

    def read() -> None:
        if data := os.read(reading, _READ_BYTES):
            keep(data)
        else:
            closed.set()

    with os.fdopen(reading, "rb", buffering=0), os.fdopen(writing, "wb", buffering=0) as own_end:
        loop.add_reader(reading, read)
        try:
            yield writing
            own_end.close()
            await is_set_within(closed, LATE_OUTPUT_S)
        finally:
            loop.remove_reader(reading)
        if not closed.is_set():
            await _discard_rest(reading)


async def _discard_rest(reading: int) -> None:
    """Leave a pipe to a process that reads it to its end. Without a reader, SIGPIPE would kill the writers."""
    os.set_blocking(reading, True)
    with suppress(OSError):  # the command has run, so this must not look like a failure to start it
        shell = await asyncio.create_subprocess_shell(
            "exec 3<&0; cat <&3 &", stdin=reading, stdout=DEVNULL, stderr=DEVNULL, start_new_session=True
        )
        await shell.wait()


async def _run_until_exit(
    argv: Sequence[bytes], environment: Mapping[bytes, bytes], executable: bytes, stop: asyncio.Event, output: int
) -> int:
    process = await asyncio.create_subprocess_exec(
        *argv,
        executable=executable,
        env=environment,
        stdin=DEVNULL,
        stdout=output,
        stderr=output,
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

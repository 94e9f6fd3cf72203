"""How a command ends when its user or its reader has had enough, or its output finds no room."""

import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

_RUN = "import sys; from rmb_peer.runtime.processes.command import run_command; sys.exit(run_command({}))"


@pytest.mark.release
@pytest.mark.parametrize(("program", "server"), [("rmb_peer", "rmb_peer.gateway.app"), ("relay", "relay.app")])
def test_a_start_needs_few_garbage_collections(program: str, server: str) -> None:
    code = (
        f"import contextlib, gc, {program}.cli\n"
        "count = lambda: sum(one['collections'] for one in gc.get_stats())\n"
        "before = count()\n"
        f"with contextlib.suppress(SystemExit): {program}.cli.main()\n"
        f"import {server}\n"
        "print(count() - before)"
    )
    ended = subprocess.run([sys.executable, "-c", code, "--version"], capture_output=True, check=True)
    assert int(ended.stdout.split()[-1]) < 30


def test_a_reader_that_has_gone_is_no_error() -> None:
    """Whether the output fills the pipe, or is written at the end only."""
    for lines in (1, 100_000):
        program = _RUN.format(f"lambda: print('x\\n' * {lines}) or 0")
        with subprocess.Popen(
            [sys.executable, "-c", program], stdout=subprocess.PIPE, stderr=subprocess.PIPE
        ) as process:
            assert process.stdout is not None and process.stderr is not None
            process.stdout.close()
            assert (process.stderr.read(), process.wait()) == (b"", 141)


@pytest.mark.parametrize("write", ["sys.stdout.write('x' * 2**21)", "sys.stdout.buffer.write(b'x' * 2**21)"])
@pytest.mark.parametrize("is_blocking", [True, False])
def test_unbuffered_output_is_complete_after_a_pause(write: str, is_blocking: bool) -> None:
    """Ctrl-Z ends a write to a full pipe early. So does a pipe that does not block."""
    program = f"import os; os.set_blocking(1, {is_blocking}); " + _RUN.format(f"lambda: {write} - 2**21")
    with subprocess.Popen([sys.executable, "-u", "-c", program], stdout=subprocess.PIPE) as process:
        select.select([process.stdout], [], [])
        os.kill(process.pid, signal.SIGSTOP)
        os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        os.kill(process.pid, signal.SIGCONT)
        assert (len(process.stdout.read()), process.wait()) == (2**21, 0)


@pytest.mark.parametrize(
    ("body", "code"), [("lambda: 3", 3), ("lambda: (_ for _ in ()).throw(KeyboardInterrupt)", 130)]
)
def test_exit_codes(body: str, code: int) -> None:
    """Its own, and that of Ctrl-C."""
    ended = subprocess.run([sys.executable, "-c", _RUN.format(body)], capture_output=True, check=False)
    assert (ended.returncode, ended.stderr) == (code, b"")


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="no disk that is always full")
def test_a_full_disk() -> None:
    """One line that says so."""
    with Path("/dev/full").open("wb") as full:
        program = [sys.executable, "-c", _RUN.format("lambda: print(1) or 0")]
        ended = subprocess.run(program, stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert (ended.returncode, ended.stderr) == (1, "-c: cannot write the output: No space left on device\n")


def test_a_closed_standard_output() -> None:
    """As with `>&-` in a shell."""
    program = [sys.executable, "-c", _RUN.format("lambda: 0")]
    assert subprocess.run(["sh", "-c", 'exec "$@" >&-', "sh", *program], check=False).returncode == 0


@pytest.mark.parametrize("use", ["isatty()", "buffer.write(b'x')", "write('x')"])
def test_a_command_that_needs_its_closed_output_says_so(use: str) -> None:
    program = [sys.executable, "-c", _RUN.format(f"lambda: sys.stdout.{use}")]
    ended = subprocess.run(["sh", "-c", 'exec "$@" >&-', "sh", *program], capture_output=True, check=False)
    assert (ended.returncode, ended.stderr) == (1, b"-c: standard output is closed: to discard it, use >/dev/null\n")


@pytest.mark.parametrize("encoding", ["ascii", "ascii:surrogateescape"])
def test_characters_that_the_encoding_lacks_are_escaped(encoding: str) -> None:
    program = [sys.executable, "-c", _RUN.format("lambda: print(chr(0x2026) + chr(0xE9) + chr(0x1F600)) or 0")]
    ended = subprocess.run(program, env=os.environ | {"PYTHONIOENCODING": encoding}, capture_output=True, check=True)
    assert ended.stdout == b"\\u2026\\u00e9\\ud83d\\ude00\n"  # valid in a JSON string


@pytest.mark.slow
def test_buffered_output_waits_for_a_full_pipe_that_does_not_block() -> None:
    program = "import os; os.set_blocking(1, False); " + _RUN.format("lambda: sys.stdout.write('x' * 2**23) - 2**23")
    env = os.environ | {"PYTHONUNBUFFERED": ""}
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, env=env) as process:
        assert (len(process.stdout.read()), process.wait()) == (2**23, 0)

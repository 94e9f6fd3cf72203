"""The first process of a container: signals arrive at any time, no zombies, and the exit code of the program.

A subreaper gets orphans as process 1 does, so no container is needed.
"""

import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="containers run on Linux")

_PR_SET_CHILD_SUBREAPER = 36
_BEGIN = f"""
import ctypes, os, signal, subprocess, sys, time
from rmb_peer.runtime.processes.init_process import fork_below_init
ctypes.CDLL(None).prctl({_PR_SET_CHILD_SUBREAPER}, 1, 0, 0, 0)
fork_below_init()
"""


def start(program: str) -> "subprocess.Popen[str]":
    """Run it below an init process, which is the process returned."""
    return subprocess.Popen([sys.executable, "-c", _BEGIN + program], stdout=subprocess.PIPE, text=True)


@pytest.mark.parametrize(("program", "code"), [("sys.exit(3)", 3), ("os.kill(os.getpid(), 9)", 137), ("", 0)])
def test_the_exit_code_is_that_of_the_program(program: str, code: int) -> None:
    """128 and the number of the signal for one that was killed."""
    with start(program) as process:
        assert process.wait(PATIENCE_S) == code


def test_signals_reach_the_program() -> None:
    """Once each, and with their default effect where it has no handler."""
    handler = "signal.signal(signal.SIGHUP, lambda *_: print('hup', flush=True))"
    with start(f"{handler}; print('ready', flush=True)\nwhile True: time.sleep(60)") as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        process.send_signal(signal.SIGHUP)
        assert process.stdout.readline() == "hup\n"
        process.send_signal(signal.SIGTERM)
        assert (process.wait(PATIENCE_S), process.stdout.read()) == (128 + signal.SIGTERM, "")


def test_orphans_leave_no_zombies() -> None:
    """A child of a child that has ended belongs to process 1."""
    orphan = "subprocess.run(['sh', '-c', 'true & echo $!'])"
    with start(f"{orphan}; {orphan}; print('done', flush=True); time.sleep({2 * PATIENCE_S})") as process:
        assert process.stdout is not None
        orphans = [process.stdout.readline().strip() for _ in range(2)]
        assert process.stdout.readline() == "done\n"
        until_s = time.monotonic() + PATIENCE_S
        while any(Path(f"/proc/{pid}").exists() for pid in orphans):
            assert time.monotonic() < until_s, "zombies"
            time.sleep(0.01)  # polls the kernel
        process.terminate()
        process.wait(PATIENCE_S)

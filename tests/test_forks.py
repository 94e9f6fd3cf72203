"""A program from the fork server behaves like one that was started."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.forks import only_linux
from tests.support.processes import ROOT, environment

pytestmark = [pytest.mark.slow, only_linux]

PEER = (sys.executable, "-m", "rmb_peer")

BESIDE_A_STOPPED_PROCESS = f"""
import os, signal, subprocess
from tests.support.forks import Forks
with subprocess.Popen(["sleep", "300"]) as stopped, Forks() as forks, forks.in_use():
    stopped.send_signal(signal.SIGSTOP)
    os.waitpid(stopped.pid, os.WUNTRACED)
    for _ in range(30):  # it takes a race between two forks
        subprocess.run([*{PEER}, "--version"])
    change = os.waitpid(stopped.pid, os.WCONTINUED | os.WNOHANG)
    stopped.kill()
assert change == (0, 0)
"""


@pytest.mark.parametrize("words", [["bao", "hash"], ["bao", "hash", "file"], ["bao", "hash", "missing"], ["--wrong"]])
def test_streams_directory_and_exit_code(words, tmp_path):
    (tmp_path / "file").write_text("content")
    options = {"input": b"text", "capture_output": True, "cwd": tmp_path, "env": environment()}
    forked = subprocess.run([*PEER, *words], **options)
    started = subprocess.run(["env", *PEER, *words], **options)
    assert (forked.returncode, forked.stdout, forked.stderr) == (started.returncode, started.stdout, started.stderr)


@pytest.mark.parametrize(
    ("variables", "is_forked"),
    [({"RMB_X": "1"}, True), ({"PYTHONHASHSEED": "77"}, False), pytest.param({}, False, marks=pytest.mark.real_start)],
)
def test_which_programs_are_forked(variables, is_forked):
    with subprocess.Popen([*PEER, "bao", "hash"], stdin=subprocess.PIPE, env=environment(**variables)) as program:
        assert ("fork_server" in Path(f"/proc/{program.pid}/cmdline").read_text()) == is_forked
        program.kill()
    assert program.returncode == -9


@pytest.mark.release
def test_a_stopped_process_stays_stopped():
    ended = subprocess.run([sys.executable, "-c", BESIDE_A_STOPPED_PROCESS], cwd=ROOT, start_new_session=True)
    assert ended.returncode == 0

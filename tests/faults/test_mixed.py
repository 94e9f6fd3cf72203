"""A short mixed campaign with real processes; `python -m tests.faults --duration 1800` runs a long one."""

import json
import subprocess
import sys
import time

import pytest

from tests.faults.__main__ import main
from tests.faults.clock import Clock


@pytest.mark.long_simulation
@pytest.mark.timeout(600)
def test_a_short_campaign(tmp_path, capsys):
    """A busy machine gets through fewer faults, so only the first ones are required."""
    kinds = "kill,pause,cut,clock-1970,clock-year-ahead,restore-*,flush-redis,pause-subscriber"
    code = main(["--seed", "784", "--duration", "45", "--kinds", kinds, "--json", "--data", str(tmp_path / "run")])
    output = capsys.readouterr()
    assert code == 0, (output, [log.read_text() for log in tmp_path.glob("run/timeline.log")])
    result = json.loads(output.out)
    assert {"restore-machine", "pause-subscriber"} <= set(result["faults"]), "choose a seed that begins with these"
    assert all(
        result["counts"][f"{flow}: delivered"] for flow in ("requests", "durable requests", "topic", "ordered list")
    )


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        (["--duration", "9", "--kinds", "clock-*,flood"], "no fault matches 'flood'"),
        (["--duration", "0"], "must be above 0"),
        (["--duration", "9", "--requests", "9"], "cannot be combined with --duration"),
        (["--kinds", "kill"], "needs --duration"),
        (["--actions", "full-*"], "needs --operations"),
        (["--operations", "--actions", "kill"], "no fault matches 'kill'"),
        (["--operations", "--failover"], "cannot be combined with --operations"),
        (["--requests", "1"], "at least 2"),
        (["--programs", "/nowhere"], "cannot find /nowhere/rmb-peer"),
        (["--duration", "9", "--data", "."], "needs a new directory"),
    ],
)
def test_wrong_arguments(words, hint, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(words)
    assert hint in capsys.readouterr().err


def test_a_clock_jumps_in_a_running_process(tmp_path):
    clock = Clock(tmp_path / "clock")
    script = "import sys, time\nfor _ in sys.stdin: print(time.time(), time.time_ns() / 1e9, flush=True)"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", script], env=clock.environment, **pipes) as process:
        for offset_s in (10**8, -(10**9), 0):
            clock.set(offset_s)
            process.stdin.write(b"\n")
            process.stdin.flush()
            for told_s in map(float, process.stdout.readline().split()):
                assert told_s == pytest.approx(time.time() + offset_s, abs=10**5)

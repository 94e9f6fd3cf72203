"""One day with real servers, and the example as its README starts it."""

import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.faults.shops.__main__ import obstacle
from tests.support.processes import ROOT
from tests.support.waiting import FACTOR, PATIENCE_S, until_slowly

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200 * max(1, FACTOR))]


@pytest.fixture(autouse=True)
def _possible():
    if reason := obstacle():
        is_required = os.environ.get("REQUIRE_TOOLCHAINS") and not shutil.which("prometheus")
        (pytest.fail if is_required else pytest.skip)(reason)


def violations_of(flags):
    command = [sys.executable, "-m", "tests.faults.shops", "--json", *flags.split()]
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE)
    assert done.stdout, "the run broke off: see its standard error"
    violations = json.loads(done.stdout)["violations"]
    assert done.returncode == any(violations.values())
    return violations


@pytest.mark.release
def test_a_day_passes():
    violations = violations_of("--mishaps database --speedup 3")
    assert not any(violations.values()), json.dumps(violations, indent=1)


@pytest.mark.long_simulation
def test_sabotage_fails_every_check():
    assert [check for check, found in violations_of("--mishaps upgrade --sabotage").items() if not found] == []


@pytest.mark.long_simulation
async def test_the_commands_of_the_readme():
    port = random.SystemRandom().randrange(500, 600) * 10
    readme = (ROOT / "examples/shops/README.md").read_text().replace("localhost:800", f"localhost:{port // 10}")
    examples = re.findall(r'(?m)^(curl .*?) +# [^"\n]*(.*)', readme)
    assert len(examples) == 7
    command = [sys.executable, "examples/shops/run.py", "--port", str(port)]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as company:
        try:
            folder = Path(re.search(r" in (.*), which", company.stdout.readline())[1])
            assert any(line.startswith("Ready") for line in company.stdout)
            for line, expected in examples:
                await until_slowly(lambda line=line, expected=expected: expected in output_of(line))
        finally:
            company.send_signal(signal.SIGINT)
    assert company.returncode == 0
    assert not folder.exists()


def output_of(line):
    return subprocess.check_output(f"{line} -sS --fail", shell=True, cwd=ROOT, text=True, timeout=PATIENCE_S)

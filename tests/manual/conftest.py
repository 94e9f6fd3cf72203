"""Each file of this directory that runs examples has one `tests.manual.runner`, in a network of its own."""

import json
import subprocess
import sys
from tempfile import TemporaryDirectory

import pytest

from tests.support import own_network
from tests.support.processes import ROOT, environment
from tests.support.waiting import PATIENCE_S


@pytest.fixture(scope="module")
def _runner():
    if not own_network.is_possible():
        pytest.skip("this machine gives no network namespace (unshare --net)")
    with TemporaryDirectory() as root:  # a short path, for Unix sockets
        command = own_network.command(sys.executable, "-m", "tests.manual.runner", root)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        variables = environment(RMB_TEST_PATIENCE=str(PATIENCE_S / 120))
        with subprocess.Popen(command, cwd=ROOT, env=variables, **pipes) as runner:
            yield runner


@pytest.fixture
def run_examples(_runner):
    def run(source):
        print(source, file=_runner.stdin, flush=True)
        results = map(json.loads, _runner.stdout)  # may begin with that of a test that has timed out
        result = next((one for one in results if one["source"] == source), None)
        assert result, "the runner has ended: see its standard error"
        if result["failed"]:
            pytest.fail("\n\n".join(result["failed"]), pytrace=False)
        if result["skipped"]:
            pytest.skip("; ".join(result["skipped"]))

    return run

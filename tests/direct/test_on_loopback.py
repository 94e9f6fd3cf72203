"""Runs the files of `loopback/` in a network of their own; see `tests/support/own_network.py`."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import own_network
from tests.support.iroh_nodes import RUST_NODE_VARIABLE
from tests.support.lean_processes import download_environment

FOLDER = Path(__file__).parent / "loopback"


@pytest.mark.release
@pytest.mark.parametrize(
    ("chosen", "limit_s"),
    [
        pytest.param("not long_simulation", 1180, id="slow", marks=[pytest.mark.slow, pytest.mark.timeout(1200)]),
        pytest.param("long_simulation", 3500, marks=[pytest.mark.long_simulation, pytest.mark.timeout(3600)]),
    ],
)
def test_in_a_network_of_their_own(chosen, limit_s, tmp_path):
    """All of them pass, in one process: its start costs more than most tests."""
    run_alone(FOLDER, chosen, limit_s, tmp_path)


@pytest.mark.long_simulation
@pytest.mark.timeout(3600)
def test_with_nodes_in_rust(tmp_path):
    """Their build takes minutes, unless CARGO_TARGET_DIR holds an earlier one."""
    source = shutil.copytree(FOLDER.parent / "rust_node", tmp_path / "source")
    usual = download_environment()
    if not shutil.which("cargo") or subprocess.run(["cargo", "fetch"], cwd=source, env=usual, check=False).returncode:
        pytest.skip("needs cargo, and the crate iroh-gossip")
    target = Path(os.environ.get("CARGO_TARGET_DIR", tmp_path)).absolute()
    subprocess.run(["cargo", "build", "--target-dir", target], cwd=source, env=usual, check=True)
    program = {RUST_NODE_VARIABLE: str(target / "debug" / "gossip-node")}
    run_alone(FOLDER / "test_rust_nodes.py", "long_simulation", 1800, tmp_path, **program)


def run_alone(tests, chosen, limit_s, tmp_path, **variables):
    """The inner pytest gets its own temporary directory: otherwise it cleans up the shared one while others do."""
    pytest.importorskip("iroh")
    if not own_network.is_possible():
        pytest.skip("this machine gives no network namespace (unshare --net)")
    options = ("-n0", "-q", "--no-header", f"--basetemp={tmp_path}/i", "-m", chosen)
    inner = own_network.command(sys.executable, "-m", "pytest", *options, str(tests))
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")} | variables
    ended = subprocess.run(inner, capture_output=True, text=True, check=False, timeout=limit_s, env=environment)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert " passed" in ended.stdout

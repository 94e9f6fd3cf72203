"""Child interpreters import our code, and nothing from the working directory."""

import os
import site
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

import pytest

from rmb_peer.endpoint.workers.pool import COMMAND
from tests.support.programs import RelayProgram, running

ROOT = Path(__file__).parents[2]
TRAP = "open('executed', 'w').close()\n"


@pytest.mark.slow
def test_a_worker_ignores_the_working_directory(tmp_path):
    (tmp_path / "rmb_peer.py").write_text(TRAP)
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    subprocess.run(COMMAND, cwd=tmp_path, env=environment, input=b"", capture_output=True, check=False, timeout=60)
    assert not (tmp_path / "executed").exists()


@pytest.mark.release
async def test_relay_processes_ignore_the_working_directory(tmp_path, monkeypatch):
    """The parent starts as the `rmb-relay` script does: without the working directory on its path."""
    (tmp_path / "relay.py").write_text(TRAP)
    monkeypatch.chdir(tmp_path)
    launcher = tmp_path / "python"
    launcher.write_text(f'#!/bin/sh\nexec "{sys.executable}" -P "$@"\n')
    launcher.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(launcher))
    relay = RelayProgram(tmp_path / "data", "--processes", "2")
    async with running(relay):
        await relay.event("all processes serve")
    assert not (tmp_path / "executed").exists()


@pytest.mark.release
async def test_relay_processes_from_a_checkout(tmp_path, monkeypatch):
    """`python -m relay` in an environment that has the dependencies, but not this project."""
    venv.create(tmp_path / "venv", symlinks=True)
    packages = Path(sysconfig.get_path("purelib", vars={"base": tmp_path / "venv"}))
    for item in Path(site.getsitepackages()[0]).iterdir():
        if "rmb_peer" not in item.name and item.name != "relay":
            (packages / item.name).symlink_to(item)
    monkeypatch.chdir(ROOT)
    monkeypatch.delenv("PYTHONPATH", raising=False)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "venv/bin/python"))
    relay = RelayProgram(tmp_path / "data", "--processes", "2")
    async with running(relay):
        await relay.event("all processes serve")

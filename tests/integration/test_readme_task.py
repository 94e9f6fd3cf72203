"""Follows the README's task in a copy of the checkout. The tests' environment stands in for the installation."""

import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.clients.languages import Project
from tests.commands.demo.test_examples import path_with_redis_cli
from tests.support.lean_processes import download_environment
from tests.support.processes import ROOT
from tests.support.terminal import Terminal

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

README = (ROOT / "README.md").read_text(encoding="utf-8")
PLAIN_CALL, TASK = (block.splitlines() for block in re.findall(r"README's task -->\n```sh\n(.*?)```", README, re.S))
STEP = re.compile(
    r"(?P<command>.*?) +# terminal (?P<terminal>\d)(?P<interrupts> after Ctrl-C)?"
    r"(?:(?:,|; terminal (?P<shown_in>\d)) prints: (?P<text>.*))?"
)


@pytest.fixture
def clone():
    """Not below `tmp_path`, which is too long for a socket."""
    with TemporaryDirectory() as directory:
        listing = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "clients", "examples"]
        for name in subprocess.check_output(listing, cwd=ROOT, text=True).splitlines():
            Path(directory, name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, Path(directory, name))
        Path(directory, ".venv").symlink_to(sys.prefix)
        yield Path(directory)


@pytest.fixture
def variables(tmp_path):
    kept = {name: value for name, value in download_environment().items() if not name.startswith("RMB_")}
    return kept | {"PATH": path_with_redis_cli(tmp_path / "bin"), "npm_config_prefer_offline": "true"}


async def test_two_redis_commands_call_the_service_of_the_first_command(clone, variables, tmp_path):
    dev = await Terminal.start(".venv/bin/rmb-peer dev", clone, variables, tmp_path / "dev.log")
    try:
        await dev.until("Ctrl-C stops everything")
        twin, port = re.search(r"(?s)Call twin (\d+) .*? -p (\d+) ", dev.output).groups()
        for line in PLAIN_CALL:
            command = line.replace("PORT", port).replace("TWIN", twin)
            terminal = await Terminal.start(command, clone, variables, tmp_path / "call.log")
            assert await terminal.end() == 0, str(terminal)
        _, promised = line.split("# prints: ")
        assert promised in terminal.output, str(terminal)
    finally:
        await dev.stop()


async def test_two_programs_call_each_other_with_six_commands_three_terminals_and_no_copied_value(
    clone, variables, tmp_path
):
    steps = [STEP.fullmatch(line) for line in TASK]
    assert len(steps) <= 6
    assert len({step["terminal"] for step in steps}) <= 3
    await Project(tmp_path).require("type node npm")
    terminals = {}
    try:
        for number, step in enumerate(steps):
            if previous := terminals.get(step["terminal"]):
                assert await previous.stop() if step["interrupts"] else await previous.process.wait() == 0, previous
            terminal = await Terminal.start(step["command"], clone, variables, tmp_path / f"{number}.log")
            terminals[step["terminal"]] = terminal
            if step["text"]:
                await terminals[step["shown_in"] or step["terminal"]].until(step["text"])
        assert terminals["2"].output.count(steps[-1]["text"]) == 1
    finally:
        for terminal in reversed(terminals.values()):
            await terminal.stop()

"""Runs every command of docs/tutorial.md, in order, and checks the output that the page promises.

Each machine of the tutorial is a directory. The test adds only flags that keep servers on loopback and on free ports.
"""

import os
import re
import shutil
import sysconfig

import pytest

from tests.support.ports import server_port
from tests.support.processes import ROOT, environment
from tests.support.terminal import Terminal

STEP = re.compile(
    r"On \*\*(?P<machine>\w+)\*\*|Stop everything on \*\*(?P<stop>\w+)\*\*|```sh\n(?P<lines>.*?)```", re.S
)

READY = {
    "python3": "Serving HTTP",
    "rmb-peer proxy": "listening",
    "rmb-peer serve": "serving",
    "rmb-peer": "now connected",
    "rmb-relay": "listening",
}
"""By the start of a command that keeps running: what it prints when the reader can go on."""


class Machines:
    """The tutorial's machines, and the commands that run on them."""

    def __init__(self, root):
        self.root = root
        path = os.pathsep.join((sysconfig.get_path("scripts"), os.environ["PATH"]))
        self.variables = environment(
            PATH=path, HOME=str(root), RELAY=f"127.0.0.1:{server_port()}", RELAY_2=f"127.0.0.1:{server_port()}"
        )
        self.started = []

    async def run(self, machine, line):
        """Run a command until it ends or is ready, and return its output. A second gateway replaces the first."""
        command, _, comment = line.partition("    # ")
        directory = self.root / machine
        directory.mkdir(exist_ok=True)
        for file in [*self.root.glob("*.sh"), *self.root.glob("*/*.txt"), *self.root.glob("*/saved.mnemonic")]:
            if not (directory / file.name).exists():
                shutil.copy(file, directory)
        if command == "rmb-peer":
            await self.stop(machine, command)
        flags = f" --redis embedded:{server_port()}" if command.startswith("rmb-peer join") else ""
        if domain := re.match(r"rmb-relay --domain (\S+)", command):
            flags = f" --listen {domain[1]}"
        log = self.root / f"{len(self.started)}-{machine}.log"
        terminal = await Terminal.start(command + flags, directory, self.variables, log)
        self.started.append((machine, command, terminal))
        if "keeps" in comment:
            await terminal.until(next(text for key, text in READY.items() if line.startswith(key)))
        else:
            assert await terminal.end() == 0, f"{machine}: {terminal}"
        return terminal.output

    async def stop(self, machine=None, command=None):
        """Press Ctrl-C in the matching terminals, newest first."""
        for its_machine, its_command, terminal in reversed(self.started):
            if machine in (None, its_machine) and command in (None, its_command):
                await terminal.stop()


@pytest.mark.slow
async def test_the_tutorial(tmp_path):
    page = (ROOT / "docs/tutorial.md").read_text(encoding="utf-8")
    for port in (8000, 7000):
        page = re.sub(rf"\b{port}\b", str(server_port()), page)
    for name, script in re.findall(r"Save this as `(.*?)`.*?```bash\n(.*?)```", page, re.S):
        (tmp_path / name).write_text(script)
    machines, machine, checked = Machines(tmp_path), None, 0
    try:
        for step in STEP.finditer(page):
            machine = step["machine"] or machine
            if step["stop"]:
                await machines.stop(step["stop"])
            for line in (step["lines"] or "").splitlines():
                output = await machines.run(machine, line)
                if pin := re.search(r"sha256/[\w+/]{43}=", output):
                    machines.variables.setdefault("PIN", pin[0])
                if expected := line.partition("# prints: ")[2]:
                    assert re.search(".*".join(map(re.escape, expected.split(" … "))), output), f"{line}\n{output}"
                    checked += 1
    finally:
        await machines.stop()
    assert checked == page.count("# prints: ") > 0
    assert (tmp_path / "ghent/crashed").is_dir()

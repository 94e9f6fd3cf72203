"""Runs every command of docs/tutorial.md, in order, and checks the output that the page promises.

It then follows the guides on the same network, with the script in guides_after_the_tutorial.md.
Each machine of the tutorial is a directory. The test adds only flags that keep servers on loopback and on free ports.
"""

import os
import re
import shutil
import sysconfig
from contextlib import suppress
from pathlib import Path
from string import Template

import pytest

from rmb_peer.embedded.seaweed import ACCESS_KEY
from tests.clients.languages import Language, Project
from tests.commands.demo.test_examples import path_with_redis_cli
from tests.manual.plain_commands import forked
from tests.support.ports import server_port
from tests.support.processes import ROOT, environment
from tests.support.s3 import s3_server
from tests.support.terminal import Terminal
from tests.support.waiting import until_slowly

STEP = re.compile(
    r"On \*\*(?P<machine>\w+)\*\*|Stop everything on \*\*(?P<stop>\w+)\*\*|```sh\n(?P<lines>.*?)```", re.S
)

PROMISE = re.compile(r"# (?P<soon>soon )?(?P<how>prints|fails): (?P<text>.*)")

GUIDES_TITLE = "# The guides, on the tutorial's network"

READY = {
    "python3": "Serving HTTP",
    "rmb-peer bridge": "bridge runs",
    "rmb-peer exec -- node": "order stored",
    "rmb-peer exec -- python": "",
    "rmb-peer proxy": "listening",
    "rmb-peer serve": "serving",
    "rmb-peer": "now connected",
    "rmb-relay": "listening",
}
"""By the start of a command that keeps running: what it prints when the reader can go on."""


class Machines:
    """The tutorial's machines, and the commands that run on them."""

    def __init__(self, root, s3, checkout):
        self.root = root
        path = os.pathsep.join((sysconfig.get_path("scripts"), path_with_redis_cli(root / "bin")))
        relays = {name: f"127.0.0.1:{server_port()}" for name in ("RELAY", "RELAY_2", "RELAY_3")}
        login = {"AWS_ENDPOINT_URL": s3.url, "AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": s3.secret_key}
        self.variables = environment(PATH=path, HOME=str(root), AWS_EC2_METADATA_DISABLED="true", **relays, **login)
        self.variables["CHECKOUT"] = str(checkout)
        self.started, self.app_port = [], server_port()
        self.forks = False
        """Whether plain commands come from the fork server. The tutorial itself starts the installed programs."""

    async def check(self, machine, line):
        """Run a line, and check what its comment promises. With `soon`, repeat it until then."""
        promise = PROMISE.search(line)
        if promise is None:
            await self.run(machine, line)
            return
        words = Template(promise["text"]).safe_substitute(self.variables).split(" … ")
        terminals = []

        async def is_kept():
            terminals.append(terminal := await self.run(machine, line, may_fail=True))
            has_failed = await terminal.end() != 0
            return has_failed == (promise["how"] == "fails") and re.search(
                ".*".join(map(re.escape, words)), terminal.output
            )

        with suppress(TimeoutError, AssertionError):
            if await (until_slowly(is_kept) if promise["soon"] else is_kept()):
                return
        pytest.fail(f"{machine}: {terminals[-1]}")

    async def run(self, machine, line, may_fail=False):
        """Run a command until it ends or is ready, and return its terminal."""
        command, _, comment = line.partition("    # ")
        directory = self.root / machine
        directory.mkdir(exist_ok=True)
        for file in [
            *self.root.glob("*.sh"),
            *self.root.glob("*.toml"),
            *self.root.glob("*/*.txt"),
            *self.root.glob("*/saved.mnemonic"),
        ]:
            if not (directory / file.name).exists():
                shutil.copy(file, directory)
        command = command.replace(" app add ", f" app add --listen {self.app_port} ")
        domain = re.match(r"rmb-relay .*--domain (\S+)", command)
        command += f" --listen {domain[1]}" if domain else ""
        log = self.root / f"{len(self.started)}-{machine}.log"
        terminal = await Terminal.start(command, directory, self.variables, log, self._words(command, line))
        self.started.append((machine, terminal))
        if "keeps" in comment:
            await terminal.until(next(text for key, text in READY.items() if line.startswith(key)))
        else:
            assert may_fail or await terminal.end() == 0, f"{machine}: {terminal}"
        return terminal

    def _words(self, command, line):
        """A promise without `soon` can depend on the time that a real start takes, so it gets one."""
        promise = PROMISE.search(line)
        if not self.forks or (promise and not promise["soon"]):
            return None
        return forked(re.sub(r"\$(RELAY\w*)", lambda name: self.variables[name[1]], command))

    async def stop(self, machine=None):
        """Press Ctrl-C in the matching terminals, newest first."""
        for its_machine, terminal in reversed(self.started):
            if machine in (None, its_machine):
                await terminal.stop()


@pytest.fixture
async def s3(tmp_path):
    async with s3_server(tmp_path / "s3") as server:
        yield server


@pytest.mark.slow
@pytest.mark.timeout(900)
async def test_the_tutorial_and_then_the_guides(tmp_path, s3):
    page = (ROOT / "docs/tutorial.md").read_text(encoding="utf-8")
    page = re.sub(r"(?s)<!-- not run: systemd -->\n```sh\n.*?```", "", page)  # tests/deployment installs services
    page += Path(__file__).with_name("guides_after_the_tutorial.md").read_text(encoding="utf-8")
    for port in (8000, 7000):
        page = re.sub(rf"\b{port}\b", str(server_port()), page)
    for name, script in re.findall(r"Save this as `(.*?)`.*?```(?:bash|toml)\n(.*?)```", page, re.S):
        (tmp_path / name).write_text(script)
    project = Project(tmp_path)
    [installation] = re.findall(r"(?m)^npm .*\n", page)  # it needs this machine's settings for downloads
    await project.build(Language("node", "type node npm", f"{installation.strip()} --prefer-offline", ""))
    page = page.replace(installation, "")
    machines, machine, checked = Machines(tmp_path, s3, project.checkout), None, 0
    try:
        for step in STEP.finditer(page):
            machine = step["machine"] or machine
            machines.forks = step.start() > page.index(GUIDES_TITLE)
            if step["stop"]:
                await machines.stop(step["stop"])
            for line in (step["lines"] or "").splitlines():
                await machines.check(machine, line)
                checked += bool(PROMISE.search(line))
    finally:
        await machines.stop()
    assert checked == page.count(" prints: ") + page.count(" fails: ") > 0
    assert (tmp_path / "shop/crashed").is_dir()
    assert any("tea costs 4.5" in terminal.output for _, terminal in machines.started)

"""A language under test, and its project: a user's program that is built outside the checkout."""

import os
import shutil
from dataclasses import dataclass
from itertools import count
from pathlib import Path

import pytest

from tests.support.lean_processes import download_environment
from tests.support.processes import ROOT
from tests.support.terminal import Terminal
from tests.workers.site import kill

_BUILD_OUTPUT = shutil.ignore_patterns("node_modules", "vendor", "target", "dist")


@dataclass(frozen=True)
class Language:
    """`probe`, `build` and `driver` are shell lines. `probe` succeeds if the toolchain is installed.

    `ends_handlers`: no handler can ignore the command's timeout.
    """

    name: str
    probe: str
    build: str
    driver: str
    concurrent: bool = True
    sockets: bool = True
    ends_handlers: bool = False
    replaces_invalid_text: bool = False


class Project:
    """Shell lines run in `directory`. `checkout`, or `$CHECKOUT`, has a copy of clients/ and examples/."""

    def __init__(self, root):
        self.directory = root / "project"
        self.checkout = root / "checkout"
        self._logs = (root / f"{number}.log" for number in count())
        self.directory.mkdir()

    async def build(self, language):
        await self.require(language.probe)
        drivers = Path(__file__).with_name("drivers")
        shutil.copytree(drivers / language.name, self.directory, ignore=_BUILD_OUTPUT, dirs_exist_ok=True)
        for source in (*ROOT.glob("clients/*/"), ROOT / "examples"):
            shutil.copytree(source, self.checkout / source.relative_to(ROOT), ignore=_BUILD_OUTPUT)
        await self.run(language.build)

    async def require(self, probe):
        terminal = await self._ended(probe)
        if terminal.process.returncode != 0:
            end = pytest.fail if os.environ.get("REQUIRE_TOOLCHAINS") else pytest.skip
            end(f"`{probe}` failed: see .ci/toolchains")

    async def run(self, line):
        """Return the output of a line that must succeed. It may download packages."""
        terminal = await self._ended(line)
        assert terminal.process.returncode == 0, str(terminal)
        return terminal.output

    async def _ended(self, line):
        variables = download_environment() | {"CHECKOUT": str(self.checkout)}
        terminal = await Terminal.start(line, self.directory, variables, next(self._logs))
        try:
            await terminal.process.wait()
        finally:
            await kill(terminal)
        return terminal

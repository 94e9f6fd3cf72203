"""Somebody who works through one page or help text, at the home site of a `World`."""

import asyncio
import json
import re
import shutil
import tomllib
from contextlib import AsyncExitStack

from tests.manual.placeholders import substitute
from tests.manual.world import HOME, SITES
from tests.support import certificates
from tests.support.processes import ROOT
from tests.support.waiting import until_slowly

FILES = {
    "order.json": '{"article": 17}',
    "photo.jpg": "a photo",
    "weather.py": "print('rain')",
    "app.log": "a line of the log\n",
    "bookings.log": "a line of the log\n",
    "../var/log/app.log": "a line of the log\n",
}
SCRIPTS = ("count", "deploy.sh", "backup.sh", "../usr/local/bin/backup")
_DIRECTORIES = ("work", "home/.config/fish", "etc", "var/lib", "usr", "mnt/copy", "backups", "host")


class Reader:
    """Has a new working directory, with links to the home site and to the relay's data.

    Attributes:
        values: of the placeholders.
        terminals: the programs that keep running, by role. A program replaces an earlier one in the same role.
        has_changed_world: whether the next page needs a `World.reset`.
        uses_relay, uses_site: whether the relay and the home site are started before an example.
        failures: of programs that had started well.
        last: the terminal of the previous example.
    """

    def __init__(self, world, source):
        self.world, self.source = world, source
        self.directory = world.root / "work"
        self.values = {"root": str(world.root)}
        self.terminals = {}
        self.stack = AsyncExitStack()
        self.has_changed_world = False
        self.uses_relay = self.uses_site = True
        self.last = None
        self.failures = []
        self.prepared = set()

    async def __aenter__(self):
        for name in _DIRECTORIES:
            shutil.rmtree(self.world.root / name.split("/")[0], ignore_errors=True)
            (self.world.root / name).mkdir(parents=True)
        for name, text in FILES.items():
            self.write(name, text)
        for name in SCRIPTS:
            self.write(name, "#!/bin/sh\necho done\n").chmod(0o700)
        pem = certificates.issue(1)
        self.write("fullchain.pem", pem.certificate.decode())
        self.write("privkey.pem", pem.key.decode())
        for name in ("rmb-gateway", "../etc/rmb"):
            (self.directory / name).symlink_to(self.world.site(HOME))
        for name in ("rmb-relay-data", "../var/lib/rmb-relay"):
            (self.directory / name).symlink_to(self.world.relay_data)
        (self.directory / "examples").symlink_to(ROOT / "examples")
        return self

    async def __aexit__(self, *_):
        await self.stop(*reversed(self.terminals))
        await self.stack.aclose()
        if self.has_changed_world:
            await self.world.reset()

    def write(self, name, text):
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o600)
        return path

    def remove(self, *names):
        """Of a link, only the link is removed."""
        for path in (self.directory / name for name in names):
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink(missing_ok=True)

    def write_config(self, name, more, site=HOME):
        """Write a site's `gateway.toml` to another place, with more settings."""
        directory = self.world.site(site)
        settings = tomllib.loads((directory / "gateway.toml").read_text())
        settings |= {key: str(directory / value) for key, value in settings.items() if re.search("-file$|^data$", key)}
        return self.write(name, "".join(f"{key} = {_toml(value)}\n" for key, value in (settings | more).items()))

    def substitute(self, code):
        return substitute(code, self.values)

    async def bring_up(self, code=""):
        """Start the relay, the home site, and the sites that this text mentions."""
        if self.uses_relay:
            await self.world.relay()
            names = [name for name, twin in SITES.items() if re.search(rf"{name}|(?<![\w.-]){twin}(?![\w.-])", code)]
            names = {*names} - {HOME} | ({HOME} if self.uses_site else set())
            await asyncio.gather(*(self.world.gateway(name) for name in names if self.world.site(name).exists()))

    async def leave_site(self):
        """Stop the home site's gateway and Redis, for an example that needs their place."""
        self.uses_site = False
        await self.world.stop(HOME)

    async def start(self, role, line, ready=None, directory=None):
        await self.stop(role)
        self.terminals[role] = terminal = await self.world.start(line, directory or self.directory)
        if ready:
            await terminal.until(ready)
        return terminal

    async def stop(self, *roles):
        for role in roles:
            if terminal := self.terminals.pop(role, None):
                has_crashed = role != "command" and "Traceback" in terminal.output
                if not await terminal.stop() or has_crashed:
                    self.failures.append(f"has crashed, or Ctrl-C did not stop it: {terminal}")

    async def run(self, line):
        """Run a line that must succeed, and return its output."""
        terminal = await self.start("command", line)
        assert await terminal.end() == 0, str(terminal)
        del self.terminals["command"]
        return terminal.output

    async def repeat(self, line):
        """Run a line until it succeeds, and return its terminal."""

        async def succeeds():
            return await (await self.start("command", line)).end() == 0

        try:
            await until_slowly(succeeds)
        except TimeoutError:
            raise AssertionError(str(self.terminals["command"])) from None
        return self.terminals["command"]

    def in_background(self, coroutine):
        """Run it until the end of the page."""
        task = asyncio.create_task(coroutine)
        self.stack.push_async_callback(asyncio.wait, [task])
        self.stack.callback(task.cancel)


def _toml(value):
    if isinstance(value, dict):
        return "{" + ", ".join(f'"{key}" = {_toml(one)}' for key, one in value.items()) + "}"
    return f"[{', '.join(map(_toml, value))}]" if isinstance(value, list) else json.dumps(value, ensure_ascii=False)

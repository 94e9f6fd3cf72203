"""A relay with its own TLS and tickets, and named sites made by `join`. Examples that need a network adopt it.

It uses the fixed ports of the manual, so it needs a network of its own. Programs start when an example needs them, and
keep running for the next page.
"""

import asyncio
import os
import re
import shlex
import shutil
import sys
import sysconfig
from contextlib import suppress
from importlib import import_module
from itertools import count
from pathlib import Path

from rmb_peer.embedded.valkey import _binary
from rmb_peer.sdk import Client, Service, ServiceError
from tests.manual.launcher import python_of
from tests.manual.placeholders import RELAY
from tests.manual.plain_commands import FORKED, forked
from tests.support import certificates
from tests.support.command_lines import MODULES
from tests.support.processes import ROOT, run_here
from tests.support.terminal import Terminal

HOME = "antwerp"
"""The site where the examples run. Its Redis has the default port."""

SITES = {HOME: 1, "ghent": 2, "lisbon": 7, "faro": 8, "braga": 9, "porto": 12}
"""The twin ids are those that the manual uses."""

TOOLS = ("base64", "bash", "cat", "curl", "date", "env", "head", "jq", "node", "openssl", "sh", "sort", "tail", "tr")
TOOLS += ("uniq", "unshare")
"""The only programs of the machine on the PATH, so that a forgotten mark cannot install or restart anything."""


class World:
    def __init__(self, root):
        self.root = root
        self.relay_data = root / "sites/relay/rmb-relay-data"
        self.running = {}
        self.is_named = False
        self.requests = {}
        """By command: the latest request that a service of another site has received."""
        self._services = {}
        self._logs = count()
        for name in ("bin", "stand-ins", "logs", "sites/relay"):
            (root / name).mkdir(parents=True)
        (root / "ca.pem").write_bytes(certificates.authority_pem())
        self.variables = {
            "PATH": str(root / "bin"),
            "HOME": str(root / "home"),
            "TMPDIR": str(root),
            "PYTHONPATH": str(ROOT),
            "PYTHONUNBUFFERED": "1",
            "LANG": "C.UTF-8",
            "SSL_CERT_FILE": str(root / "ca.pem"),
            "SSL_CERT_DIR": os.devnull,
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        self._install()
        os.environ.clear()
        os.environ.update(self.variables)

    def _install(self):
        scripts = Path(sysconfig.get_path("scripts"))
        programs = {name: shutil.which(name) for name in TOOLS} | {name: scripts / name for name in MODULES}
        for name, path in (programs | {"valkey-server": _binary()}).items():
            if path:
                (self.root / "bin" / name).symlink_to(path)
        commands = {f"stand-ins/{name}": (*python_of(self.root), "-m", module) for name, module in FORKED.items()}
        commands |= dict.fromkeys(("bin/python", "bin/python3"), (sys.executable,))
        commands["bin/redis-cli"] = sys.executable, "-m", "tests.support.redis_cli"
        for name, words in commands.items():
            (self.root / name).write_text(f'#!/bin/sh\nexec {shlex.join(words)} "$@"\n')
            (self.root / name).chmod(0o755)

    async def build(self):
        """Let twelve sites join, and keep a copy of the result for `reset`."""
        names = {twin: name for name, twin in SITES.items()}
        for twin in range(1, max(names) + 1):
            if twin == 10:  # a relay gives one address ten ids a minute
                await self.stop("relay")
            await self.relay()
            await self.join(names.get(twin, f"site-{twin}"), 6379 if twin == 1 else 6400 + twin)
        await self.stop_all()
        shutil.copytree(self.root / "sites", self.root / "saved")

    async def reset(self):
        """Undo everything that has happened since `build`."""
        self.is_named = False
        await self.stop_all()
        shutil.rmtree(self.root / "sites")
        shutil.copytree(self.root / "saved", self.root / "sites")

    async def start(self, line, directory):
        log = self.root / f"logs/{next(self._logs)}"
        words = None if line.startswith("rmb-peer dev") else forked(line)  # the launcher also forks the parts of `dev`
        variables = dict(self.variables)
        if not words and "unshare" not in line:  # a launched program would not be in the new namespace
            variables["PATH"] = f"{self.root}/stand-ins:{variables['PATH']}"
        return await Terminal.start(line, directory, variables, log, words)

    async def command(self, program, *words, code=0):
        """Run one of our commands in this process, which saves its start, and return its output."""
        ended = await run_here(import_module(MODULES[program]).main, *map(str, words))
        assert code in (None, ended.code), f"{program} {words}: {ended}"
        return ended.out.decode()

    async def invite(self, name):
        printed = await self.command("rmb-relay", "invite", "--for", name, "--once", "--data", self.relay_data)
        return re.search(r"rmbjoin\S+", printed)[0]

    async def join(self, name, port, invitation=None):
        is_exact = name == "porto" or self.is_named  # otherwise examples invite lisbon again
        invitation = invitation or await self.invite(name if is_exact else f"for {name}")
        self.site(name).parent.mkdir()
        flags = ("--name", name, "--folder", self.site(name), "--redis", f"embedded:{port}")
        await self.command("rmb-peer", "join", invitation, *flags)

    def site(self, name):
        return self.root / "sites" / name / "rmb-gateway"

    def client(self, name=HOME):
        return Client(config=self.site(name))

    async def relay(self):
        line = f"rmb-relay --domain {RELAY} --tls own --admission ticket" + " --network acme" * self.is_named
        await self._keep_running("relay", line, self.relay_data.parent, "listening")

    async def gateway(self, name):
        """Start a site. All but the home site offer the commands that the manual calls."""
        await self._keep_running(name, "rmb-peer", self.site(name).parent, "now connected")
        if name != HOME and name not in self._services:
            self._services[name] = asyncio.create_task(self._service(name).serve())

    async def _keep_running(self, name, line, directory, ready):
        if name not in self.running:
            self.running[name] = await self.start(line, directory)
            await self.running[name].until(ready)

    def _service(self, name):
        async def echo(request):
            self.requests[request.command] = request
            return request.payload

        async def never(request):
            self.requests[request.command] = request
            await asyncio.Event().wait()

        async def parts(request):
            for number in range(3):
                yield {"part": number}

        async def add(request):
            return sum(request.json())

        async def divide(request):
            raise ServiceError(422, "cannot divide by 0")

        handlers = {
            echo: "echo greet log order.new stock.count store weather zos.system.version",
            never: "never",
            parts: "backup.fetch log.follow report",
            add: "calc.add",
            divide: "calc.divide",
        }
        service = Service(config=self.site(name))
        for handler, commands in handlers.items():
            for command in commands.split():
                service.add(command, handler)
        return service

    async def stop(self, name):
        if service := self._services.pop(name, None):
            service.cancel()
            with suppress(asyncio.CancelledError):
                await service
        if terminal := self.running.pop(name, None):
            await terminal.stop()

    async def stop_all(self):
        await asyncio.gather(*(self.stop(name) for name in list(self.running) if name != "relay"))
        await self.stop("relay")

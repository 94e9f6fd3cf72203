"""Relays and sites, set up and run with the commands that an operator types."""

import asyncio
import json
from contextlib import AsyncExitStack
from functools import partial

from relay import cli as relay_cli
from rmb_peer import cli as peer_cli
from rmb_peer.sdk import Client, Service
from tests.support.ports import server_port
from tests.support.processes import run_here
from tests.support.programs import Program
from tests.support.waiting import NEVER_S, PATIENCE_S

JSON_LOG = ("--log-format", "json")


class CommandFailed(Exception):
    """A command ended with an error. The text is all that it printed, and `out` its standard output."""

    def __init__(self, name, ended):
        self.out = ended.out.decode()
        super().__init__(f"{name}: exit code {ended.code}: {self.out}{ended.err}")


async def command(main, *words):
    """Run a command in this process, and return its standard output."""
    ended = await run_here(main, *map(str, words))
    if ended.code != 0:
        raise CommandFailed(words[0], ended)
    return ended.out.decode().strip()


async def started(stack, first_event, *words):
    """Start a program that ends with `stack` at the latest, and wait for a line of its log."""
    program = Program(*map(str, words), *JSON_LOG)
    await program.start()
    stack.push_async_callback(_end, program)
    await program.event(first_event)
    return program


async def _end(program):
    await program.stop()
    print(*program.arguments[:2], *program.events, sep="\n  ")  # pytest shows it after a failure
    assert not (tracebacks := [line for line in program.events if "Traceback" in str(line)]), str(tracebacks)


class Relay:
    """`rmb-relay` with its embedded Redis and its own certificate."""

    def __init__(self, stack, folder):
        self._stack, self.data = stack, folder
        self.address = f"127.0.0.1:{server_port()}"
        self.url = f"wss://{self.address}"
        self.flags = ()
        self.program = None

    async def start(self, *flags):
        """Start it with these flags, or else as the last time."""
        self.flags = flags or self.flags
        place = ("--domain", self.address, "--listen", self.address, "--data", self.data)
        self.program = await started(
            self._stack, "listening", "relay", *place, "--tls", "own", "--drain-s", "0", *self.flags
        )

    async def run(self, *words):
        return await command(relay_cli.main, *words, "--data", self.data)


class Site:
    """A site directory with its gateway, and a service that records its requests.

    Attributes:
        known_as: the name by which the sites at the other end of a feature call it.
        received: the payloads, as text, of all requests that reached its service.
        streams: the payloads of the streams that its service is still sending.
    """

    def __init__(self, stack, folder, name):
        self._stack, self.folder = stack, folder
        self.name = self.known_as = name
        self.config, self.root_key = folder / "gateway.toml", folder / "me.mnemonic"
        self.flags = ()
        self.received, self.streams = [], set()
        self.gateway = self.bridge = None
        self._programs = AsyncExitStack()

    async def run(self, *words):
        return await command(peer_cli.main, *words, "--config", self.folder)

    async def join(self, invitation, *flags):
        joined = json.loads(await self.run("join", invitation, "--json", *flags))
        self.twin, self.redis_url = joined["twin"], joined["redis"]

    def configure(self, settings):
        """Add top-level settings to its file."""
        self.config.write_text(_toml(settings) + self.config.read_text())

    def add_table(self, head, settings):
        self.config.write_text(f"{self.config.read_text()}{head}\n{_toml(settings)}")

    async def new_gateway(self, first_event):
        words = ("rmb_peer", "--config", self.folder, "--http", "127.0.0.1:0", *self.flags)
        return await started(self._stack, first_event, *words)

    async def start(self, first_event="now connected"):
        """Start the gateway, the service and a client."""
        self.gateway = await self.new_gateway(first_event)
        self._stack.push_async_callback(self._programs.aclose)
        self.client = await self._programs.enter_async_context(Client(config=self.folder))
        service = Service(config=self.folder)
        service.add("who", self._who)
        service.add("count", self._count, concurrency=4)
        service.add("endless", self._endless, concurrency=4, timeout_s=NEVER_S)
        serve(self._programs, service)

    async def stop(self):
        await self._programs.aclose()
        assert await self.gateway.stop() == 0

    async def start_bridge(self):
        self.bridge = await started(self._stack, "bridge runs", "rmb_peer", "bridge", "--config", self.folder)

    async def _who(self, request):
        self.received.append(request.payload.decode())
        return str(request.source_name).encode()

    async def _count(self, request):
        self.received.append(request.payload.decode())
        for number in range(3):
            yield number

    async def _endless(self, request):
        self.streams.add(request.payload.decode())
        try:
            yield b"first"
            await asyncio.Event().wait()
        finally:
            self.streams.discard(request.payload.decode())


def _toml(settings):
    return "".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items())


def serve(stack, service):
    """Run a service in this process until `stack` ends."""
    stack.push_async_callback(partial(asyncio.wait_for, asyncio.create_task(service.serve()), PATIENCE_S))
    stack.callback(service.abort)

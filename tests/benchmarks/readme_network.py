"""The README's setup: a named network with TLS, and two joined sites with the embedded Redis and a rule."""

import sys
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

from redis.asyncio import Redis

from rmb_peer.embedded.valkey_socket import url_in
from tests.benchmarks.helper import output_of
from tests.benchmarks.machine import children
from tests.support.ports import server_port
from tests.support.processes import ROOT, environment
from tests.support.programs import Program, running

CALLER, RECEIVER = "porto", "lisbon"


@dataclass(frozen=True)
class Machine:
    """A relay or gateway, with its embedded Redis and the data directory of that."""

    program: Program
    data: Path
    redis: Redis
    redis_pid: int

    @property
    def program_pids(self) -> set[int]:
        """The program and its children, except Redis."""
        return {self.program.pid, *children(self.program.pid)} - {self.redis_pid}

    @property
    def pids(self) -> set[int]:
        return self.program_pids | {self.redis_pid}

    async def stored_bytes(self) -> int:
        return await stored_bytes(self.redis)


async def stored_bytes(redis: Redis) -> int:
    """Return the memory that Redis uses, without its buffers for clients and for the append-only file."""
    info = await redis.info("memory")
    return info["used_memory"] - info["mem_clients_normal"] - info["mem_aof_buffer"]


class ReadmeNetwork:
    """The processes of this checkout, or of the installation that `python` belongs to. They end with the stack."""

    def __init__(self, stack: AsyncExitStack, folder: Path, python: Path | None = None) -> None:
        self.folder = folder
        self.python = str(python or sys.executable)
        self.env = environment(PYTHONSAFEPATH="1", PYTHONPATH="" if python else str(ROOT))
        self.machines: dict[str, Machine] = {}
        self._stack = stack

    async def start(self, *gateway_flags: str) -> None:
        """Start the relay and both sites. Each allows the other one the commands `bench.*`, and topics."""
        relay = await self.start_relay()
        for name in (CALLER, RECEIVER):
            invitation = await self._output("relay", "invite", "--for", name, "--once", "--data", relay.data)
            await self._output("rmb_peer", "join", invitation, "--folder", self.folder / name)
        for name, other in ((CALLER, RECEIVER), (RECEIVER, CALLER)):
            site = self.folder / name
            words = ("rmb_peer", "--config", site, "--allow", f"{other}:bench.*,rmb.topic*", *gateway_flags)
            words += ("--http", f"127.0.0.1:{server_port()}")  # a test may take the port that `join` has chosen
            await self._add(name, await self.run("now connected", *words), site / "store")

    async def add_logins(self) -> list[str]:
        """Add an application at the caller and at the receiver, and return their URLs."""
        sites = (self.folder / CALLER, self.folder / RECEIVER)
        return [await self._output("rmb_peer", "app", "add", "bench", "--config", site) for site in sites]

    async def open_ports(self) -> list[str]:
        """Let the Redis of the caller and of the receiver listen on loopback, and return their URLs."""
        ports = {name: server_port() for name in (CALLER, RECEIVER)}
        for name, port in ports.items():
            await self.machines[name].redis.config_set("bind", "127.0.0.1", "port", port)
        return [f"redis://127.0.0.1:{port}" for port in ports.values()]

    async def start_relay(self, *flags: str) -> Machine:
        address, data = f"127.0.0.1:{server_port()}", self.folder / "relay"
        place = ("--domain", address, "--listen", address, "--data", data, "--drain-s", "0")
        return await self._add("relay", await self.run("listening", "relay", "--network", "acme", *place, *flags), data)

    async def run(self, ready: str, *words: object) -> Program:
        """Start a module, and wait until it logs the event `ready`."""
        program = Program(*map(str, words), env=self.env, python=self.python)
        await self._stack.enter_async_context(running(program))
        await program.event(ready)
        return program

    async def _add(self, name: str, program: Program, data: Path) -> Machine:
        client = Redis.from_url(url_in(data), socket_timeout=None, socket_connect_timeout=None)
        redis = await self._stack.enter_async_context(client)
        self.machines[name] = Machine(program, data, redis, (await redis.info("server"))["process_id"])
        return self.machines[name]

    async def _output(self, *words: object) -> str:
        return await output_of(str(words[1]), self.python, "-m", *map(str, words), env=self.env)

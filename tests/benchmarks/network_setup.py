"""Relay and gateway processes of named networks, with a record of the bytes between them."""

import asyncio
import json
import re
import time
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

from redis.asyncio import Redis

from tests.support.named_network import NamedRelay
from tests.support.ports import server_port
from tests.support.processes import run_peer
from tests.support.programs import Program, RelayProgram, running
from tests.support.services import valkey
from tests.support.tcp_proxy import TcpProxy

LOAD_S_MAX = 1200

WIRE_HOST = "127.0.0.2"
"""A wire has the port of its relay, which would otherwise assume a proxy with TLS."""


class Passed(NamedTuple):
    """Bytes that have passed a `Wire`, with the head of the latest HTTP request on their connection."""

    at_s: float
    size: int
    is_request: bool
    head: bytes


class Wire(TcpProxy):
    """Records the TCP payload that passes to and from a relay."""

    def __init__(self, target: int) -> None:
        super().__init__(target, target, host=WIRE_HOST)
        self.passed: list[Passed] = []
        self._heads = {}

    async def to_server(self, data, connection):
        if re.match(rb"(GET|POST|PUT) /", data):
            self._heads[connection] = data[:2000]
        self.passed.append(Passed(time.monotonic(), len(data), True, self._heads.get(connection, b"")))
        return data

    async def to_client(self, data, connection):
        self.passed.append(Passed(time.monotonic(), len(data), False, self._heads.get(connection, b"")))
        return data


class Operator(NamedRelay):
    """Runs commands in this process, one at a time, because they share its standard output."""

    _turn = asyncio.Lock()

    async def command(self, *words: str) -> tuple[int, str, str]:
        async with self._turn:
            return await super().command(*words)


class Node(NamedTuple):
    """A process and its Valkey. A relay also has the wire in front of it, and its commands."""

    program: Program
    store_pid: int
    wire: Wire | None = None
    operator: Operator | None = None
    redis: Redis | None = None


async def start_relay(stack: AsyncExitStack, folder: Path, *flags: str) -> Node:
    """Start a relay whose public address is that of its wire."""
    folder.mkdir(parents=True)
    server, redis = await stack.enter_async_context(valkey(folder))
    wire = await stack.enter_async_context(Wire(server_port()))
    address = f"{WIRE_HOST}:{wire.port}"
    place = ("--domain", address, "--redis", server.url, "--drain-s", "0")
    program = await stack.enter_async_context(running(RelayProgram(folder / "data", *place, *flags, port=wire.target)))
    operator = Operator(SimpleNamespace(address=address, url=f"ws://{address}"), redis, server.url)
    return Node(program, (await redis.info("server"))["process_id"], wire, operator, redis)


async def start_direct_relay(stack: AsyncExitStack, folder: Path, *flags: str) -> Node:
    """Start a relay without a wire and without TLS."""
    folder.mkdir(parents=True)
    server, redis = await stack.enter_async_context(valkey(folder))
    address = f"127.0.0.1:{(port := server_port())}"
    place = ("--domain", address, "--redis", server.url, "--drain-s", "0", "--tls", "off")
    program = await stack.enter_async_context(running(RelayProgram(folder / "data", *place, *flags, port=port)))
    operator = Operator(SimpleNamespace(address=address, url=f"ws://{address}"), redis, server.url)
    return Node(program, (await redis.info("server"))["process_id"], None, operator, redis)


async def operate(relay: Node, *words: str):
    """Run a command of `rmb-relay` that must succeed, and return its JSON."""
    code, out, errors = await relay.operator.command(*words, "--json")
    assert code == 0, errors
    return json.loads(out)


async def join_gateway(stack: AsyncExitStack, folder: Path, relay: Node, *flags: str, name: str = "lisbon") -> Node:
    """Invite a site and run `rmb-peer join`. The caller starts the gateway."""
    folder.mkdir(parents=True)
    server, redis = await stack.enter_async_context(valkey(folder))
    _, out, _ = await relay.operator.command("invite", "--json", "--for", name, "--once")
    ended = await run_peer("join", json.loads(out)["invitation"], "--folder", str(folder / "site"), "-r", server.url)
    assert ended.code == 0, ended.err
    program = Program("rmb_peer", "--config", str(folder / "site" / "gateway.toml"), "--log-format", "json", *flags)
    return Node(program, (await redis.info("server"))["process_id"], redis=redis)


async def reached(condition) -> None:
    """Wait until an asynchronous condition holds, looking so rarely that it costs no measurable time."""
    async with asyncio.timeout(LOAD_S_MAX):
        while not await condition():
            await asyncio.sleep(0.2)

"""What the rows do. Each load starts what it needs on first use, checks its results, and returns their number."""

import asyncio
import json
import os
import sys
from asyncio.subprocess import PIPE
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from importlib import import_module
from pathlib import Path

import aiohttp
import pytest
from redis.asyncio import Redis

from rmb_peer.sdk import Client, SyncClient
from tests.benchmarks.helper import BenchmarkFailed
from tests.benchmarks.interfaces.programs import COMMANDS, with_digest
from tests.benchmarks.interfaces.rig import PEER, SCRIPTS, Rig, Skipped, check, listening
from tests.benchmarks.readme_network import RECEIVER
from tests.clients.languages import Project
from tests.support.ports import server_port
from tests.support.processes import ROOT
from tests.support.waiting import until
from tests.workers.toolchains import QUICK_JVM

BACKLOG = 2000


async def new_client(rig: Rig, url: str | None = None) -> Client:
    return await rig.stack.enter_async_context(Client(url or rig.network.caller_url))


async def _start_service(rig: Rig, role: str) -> None:
    await rig.program(role, rig.network.receiver_url)


async def serve(rig: Rig, command: str, *flags: object) -> None:
    await rig.start(PEER, "serve", command, "--config", rig.network.receiver, *flags)


async def _start_worker(rig: Rig, command: str) -> None:
    match command.split(".")[1:]:
        case ["cat", workers]:
            await serve(rig, command, "--workers", workers, "--", "cat")
        case ["tunnels"]:
            table = f'[[serve]]\ncommand = "{command}"\nprogram = ["cat"]\nworkers = 8\nallow = ["*"]\n'
            file = rig.network.receiver / "gateway.toml"
            file.write_text(f"{file.read_text()}\n{table}")
            await rig.start(PEER, "tunnels", "--config", file)
            await rig.logged("entry is running")  # the gateway rejects earlier requests
        case _:
            await rig.once(_start_service, "service")


async def _all(count: int, operation) -> int:
    await asyncio.gather(*(operation() for _ in range(count)))
    return count


async def _redis(rig: Rig) -> Redis:
    return await rig.stack.enter_async_context(Redis.from_url(rig.network.caller_url, socket_timeout=None, protocol=2))


async def raw_lists(rig: Rig, value: bytes, at_once: int) -> int:
    await rig.once(_start_service, "raw_service")
    redis, data = await rig.once(_redis), b64encode(value).decode()
    fields = {"ver": 1, "ref": "r", "now": 0, "exp": 60, "dst": [RECEIVER], "cmd": "bench.raw", "ret": "responses"}
    request = json.dumps(fields | {"dat": data})
    await redis.lpush("msgbus.system.local", *[request] * at_once)
    responses = []
    while len(responses) < at_once:
        responses.append((await redis.brpop("responses"))[1])
        if len(responses) < at_once:
            responses += await redis.rpop("responses", at_once) or ()
    check(all(json.loads(one)["dat"] == data for one in responses), "response")
    return at_once


async def _call(client: Client, command: str, value: object) -> None:
    response = await client.call(RECEIVER, command, value)
    check((response.payload if isinstance(value, bytes) else response.json()) == value, "response")


async def calls(rig: Rig, value: object, at_once: int, command: str = "bench.echo") -> int:
    await rig.once(_start_worker, command)
    client = await rig.once(new_client)
    return await _all(at_once, lambda: _call(client, command, value))


async def calls_of_many_commands(rig: Rig, value: bytes) -> int:
    await rig.once(_start_service, "many_commands")
    client = await rig.once(new_client)
    await asyncio.gather(*(_call(client, f"bench.many.{number}", value) for number in range(COMMANDS)))
    return COMMANDS


async def _sync_client(rig: Rig) -> tuple[SyncClient, ThreadPoolExecutor]:
    await rig.once(_start_service, "service")
    return rig.stack.enter_context(SyncClient(rig.network.caller_url)), rig.stack.enter_context(ThreadPoolExecutor(16))


async def sync_calls(rig: Rig, value: bytes, threads: int) -> int:
    client, pool = await rig.once(_sync_client)

    def ten() -> None:
        for _ in range(10):
            check(client.call(RECEIVER, "bench.echo", value).payload == value, "response")

    return 10 * await _all(threads, lambda: asyncio.wrap_future(pool.submit(ten)))


async def new_content(_: Rig, size: int) -> bytes:
    return with_digest(os.urandom(size))


async def new_file(rig: Rig, size: int) -> Path:
    path = rig.folder / str(size)
    path.write_bytes(await rig.once(new_content, size))
    return path


async def sends(rig: Rig, size: int, at_once: int, as_file: bool = False) -> int:
    """Durable messages, until their sender knows that they have finished."""
    await rig.once(_start_service, "service")
    client = await rig.once(new_client)
    value, file = (b"", await rig.once(new_file, size)) if as_file else (await rig.once(new_content, size), None)
    return await _all(at_once, lambda: client.send(RECEIVER, "bench.check", value, file=file, wait="finished"))


async def _topic(rig: Rig, subscription: str | None):
    name, far = f"{rig.folder.name}-{subscription}", await rig.once(new_client, rig.network.receiver_url)
    reader = await rig.stack.enter_async_context(far.topic(name, subscription=subscription))
    writer = await rig.stack.enter_async_context((await rig.once(new_client)).topic(name))
    return writer, [aiter(writer), aiter(reader)]


async def topic(rig: Rig, value: bytes, count: int, way: str, subscription: str | None = None) -> int:
    """Publish in a `loop`, from `tasks` or as a `batch`, until both sites have read everything."""
    writer, readers = await rig.once(_topic, subscription)

    async def read(messages) -> None:
        for _ in range(count):
            check((await anext(messages)).payload == value, "message")

    async def write() -> None:
        if way == "batch":
            await writer.say_all([value] * count)
        elif way == "tasks":
            await _all(count, lambda: writer.say(value))
        else:
            for _ in range(count):
                await writer.say(value)

    await asyncio.gather(write(), *map(read, readers))
    return count


async def _web(rig: Rig) -> int:
    await rig.program("web", port := server_port())
    await listening(port)
    return port


async def _tunnel(rig: Rig, way: str) -> int:
    target, port = f"127.0.0.1:{await rig.once(_web)}", server_port()
    if way == "forward":
        await serve(rig, "bench.tcp", "--tcp", target)
        await rig.start(PEER, way, "--config", rig.network.caller, port, RECEIVER, "bench.tcp")
    else:
        await serve(rig, "bench.http", "--http", f"http://{target}")
        await rig.start(PEER, way, "--config", rig.network.caller, "--listen", port, "--to", f"{RECEIVER}/bench.http")
    await listening(port)
    return port


async def _http(rig: Rig, reuse: bool) -> aiohttp.ClientSession:
    connector = aiohttp.TCPConnector(force_close=not reuse)
    return await rig.stack.enter_async_context(aiohttp.ClientSession(connector=connector))


async def posts(rig: Rig, value: bytes, at_once: int, way: str, reuse: bool = True) -> int:
    port, http = await rig.once(_tunnel, way), await rig.once(_http, reuse)

    async def post() -> None:
        async with http.post(f"http://127.0.0.1:{port}/", data=aiohttp.BytesPayload(memoryview(value))) as response:
            check(await response.read() == value, f"response with status {response.status}")

    return await _all(at_once, post)


async def _driver(rig: Rig, name: str):
    """Build a library as its conformance tests do, and start their driver as a caller."""
    await rig.once(_start_service, "service")
    if name == "python":
        directory, line = ROOT / "tests/clients/drivers/python", f"{sys.executable} driver.py"
    else:
        language = import_module(f"tests.clients.test_{name}").LANGUAGE
        (root := rig.folder / name).mkdir()
        project = Project(root)
        try:
            await project.build(language)
        except pytest.skip.Exception as missing:
            raise Skipped(missing.msg) from None
        directory, line = project.directory, language.driver.replace(QUICK_JVM, "")
    process = await rig.start("bash", "-c", f"exec {line} call", cwd=directory, stdout=PIPE, limit=2**26)

    async def ask(op: str, **fields: object) -> dict:
        order = {"op": op, "site": RECEIVER, "command": "bench.echo", "as": "json", "timeout": 60}
        process.stdin.write(json.dumps(order | fields).encode() + b"\n")
        return json.loads(await process.stdout.readline())

    check(not await ask("open", url=rig.network.caller_url), "login")
    return ask


async def library(rig: Rig, value: object, at_once: int, name: str) -> int:
    ask = await rig.once(_driver, name)
    if at_once == 1:
        check(await ask("call", json=value) == {"result": value}, "response")
    else:
        check(await ask("calls", values=[value] * at_once) == {"results": [value] * at_once}, "responses")
    return at_once


async def python(rig: Rig, code: str) -> int:
    await rig.output(sys.executable, "-c", code)
    return 1


async def command(rig: Rig, line: str, expected: str = "") -> int:
    await rig.once(_start_service, "service")
    check(expected in await rig.output(PEER, *line.split(), "--config", rig.network.caller), "output")
    return 1


async def call_with_login(rig: Rig) -> int:
    await rig.once(_start_service, "service")
    check("42" in await rig.output(PEER, "call", "-r", rig.network.caller_url, RECEIVER, "bench.echo", 42), "output")
    return 1


async def _backlog(rig: Rig) -> None:
    client = await rig.once(new_client)
    orders = (client.send(RECEIVER, "bench.nobody", n, key=f"order-{n}", wait="delivered") for n in range(BACKLOG))
    await asyncio.gather(*orders)

    async def is_in_journal() -> bool:
        """Return whether `where` knows of the last delivery. Until then it exits with 3."""
        with suppress(BenchmarkFailed):
            return bool(await rig.output(PEER, "where", f"order-{BACKLOG - 1}", "--config", rig.network.caller))
        return False

    await until(is_in_journal)


async def command_with_backlog(rig: Rig, line: str, expected: str) -> int:
    await rig.once(_backlog)
    return await command(rig, line, expected)


async def _px_cluster(rig: Rig) -> Path:
    cluster = rig.folder / "cluster"
    await rig.output(SCRIPTS / "px", "certs", "new", cluster, *(f"{name}=127.0.0.1:{server_port()}" for name in "abc"))
    for name in "abc":
        rig.network.uncounted.add((await rig.start(SCRIPTS / "px", cluster / f"{name}.json")).pid)
    while not (cluster / "a.data/px.sock").exists():
        await asyncio.sleep(0.1)
    return cluster / "a.json"


async def px_send(rig: Rig) -> int:
    await rig.output(SCRIPTS / "px", "send", await rig.once(_px_cluster), "hello")
    return 1

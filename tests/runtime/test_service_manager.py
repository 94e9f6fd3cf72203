"""What systemd hears: a gateway and a relay say when they are ready, that they live, and that they stop."""

import asyncio
import os
import socket
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import pytest

from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.runtime.processes import service_manager
from tests.support.programs import Program, RelayProgram, new_secret, running
from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.real_start

HALF_A_SECOND = "500000"


@pytest.fixture
def heard(tmp_path: Path) -> Iterator[socket.socket]:
    """The socket of a service manager."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.setblocking(False)
        yield manager


async def next_of(heard: socket.socket) -> str:
    async with asyncio.timeout(PATIENCE_S):
        return (await asyncio.get_running_loop().sock_recv(heard, 1000)).decode()


async def messages_up_to(heard, start):
    """Return all messages up to the first that begins with `start`."""
    messages = [await next_of(heard)]
    while not messages[-1].startswith(start):
        messages.append(await next_of(heard))
    return messages


@asynccontextmanager
async def told(program: Program, heard: socket.socket) -> AsyncIterator[None]:
    """It lives before and after it is ready."""
    async with running(program):
        for state in ("READY=1", "WATCHDOG=1", "WATCHDOG=1"):
            await messages_up_to(heard, state)
        yield
    await messages_up_to(heard, "STOPPING=1")


@pytest.mark.release
async def test_programs_tell_systemd(heard: socket.socket, tmp_path: Path) -> None:
    """One relay, one of several processes, and a gateway."""
    env = {"NOTIFY_SOCKET": str(tmp_path / "notify"), "WATCHDOG_USEC": HALF_A_SECOND, "RMB_MNEMONIC": new_secret()}
    for processes in ("2", "1"):
        words = ("--listen", "127.0.0.1:0", "--data", str(tmp_path / processes), "--log-format", "json")
        relay = Program("relay", *words, "--processes", processes, env=env)
        async with told(relay, heard):
            url = f"ws://{(await relay.event('listening'))['address']}"
            if processes == "1":
                words = ("--redis", "embedded:0", "--data", str(tmp_path / "gateway"), "--relay", url)
                async with told(Program("rmb_peer", *words, "--log-format", "json", env=env), heard):
                    pass


def test_nobody_is_told_where_nobody_listens(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """No manager, one that has gone, and a watchdog of another process."""
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    service_manager.tell("READY=1")
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "gone"))
    service_manager.tell("READY=1")
    monkeypatch.setenv("WATCHDOG_USEC", "3000000")
    assert service_manager.watchdog_s() == 1
    monkeypatch.setenv("WATCHDOG_PID", str(os.getpid() + 1))
    assert service_manager.watchdog_s() is None


@pytest.mark.release
async def test_gateway_and_bridge_are_ready_without_their_relay(tmp_path):
    """At their first start. The status says what is missing, and changes when the relay starts."""
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as of_gateway,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as of_bridge,
    ):
        relay = RelayProgram(tmp_path / "relay")
        config = tmp_path / "gateway.toml"
        config.write_text(f'relay = "{relay.url}"\nredis = "embedded:0"\ndata = "{tmp_path}/data"\n[bridge]\n')
        secret = new_secret()

        def program(manager, *words):
            manager.bind(path := str(tmp_path / f"notify{manager.fileno()}"))
            manager.setblocking(False)
            env = {"NOTIFY_SOCKET": path, "RMB_MNEMONIC": secret}
            return Program("rmb_peer", *words, "--config", str(config), "--log-format", "json", env=env)

        async with running(program(of_gateway)), running(program(of_bridge, "bridge", "--http", "0")) as bridge:
            for manager in (of_gateway, of_bridge):
                assert (await messages_up_to(manager, "READY=1"))[-2].startswith("STATUS=waiting for the registry")
            address = (await bridge.event("http listening"))["address"]
            async with aiohttp.ClientSession(f"http://{address}") as http:
                async with http.get("/health") as response:
                    assert response.status == 500
                    assert "no relay is connected" in (await response.json())["msg"]
                async with http.get("/healthz") as response:
                    assert response.status == 200
            async with running(relay):
                await messages_up_to(of_gateway, "STATUS=twin 1: connected")
                await bridge.stop()  # its retries are up to 30 s apart by now
                await bridge.start()
                await messages_up_to(of_bridge, "STATUS=twin 1: connected")


@pytest.mark.release
async def test_a_relay_is_ready_without_its_remote_registry(heard, tmp_path):
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        words = ("--listen", "127.0.0.1:0", "--data", str(tmp_path / "data"))
        registry = f"http://127.0.0.1:{reserved.getsockname()[1]}"
        env = {"NOTIFY_SOCKET": str(tmp_path / "notify")}
        async with running(Program("relay", *words, "--registry", registry, env=env)):
            await messages_up_to(heard, "READY=1")


async def test_the_start_timeout_is_extended_while_the_embedded_store_loads(heard, tmp_path, monkeypatch):
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    ask, responses = EmbeddedValkey._ask, [b"-LOADING"]

    async def loading_once(self, command):
        return responses.pop() if command == b"PING" and responses else await ask(self, command)

    monkeypatch.setattr(EmbeddedValkey, "_ask", loading_once)
    await (await EmbeddedValkey.start(tmp_path / "data")).stop()
    assert heard.recv(100) == b"EXTEND_TIMEOUT_USEC=300000000"


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs SO_PASSCRED")
async def test_the_start_timeout_is_extended_while_an_external_store_loads(heard, tmp_path):
    """By the main process: systemd ignores messages from any other."""

    async def loading(reader, writer):
        while request := await reader.read(65536):
            writer.write(b"-LOADING Redis is loading the dataset in memory\r\n" * request.count(b"*"))
        writer.close()

    heard.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    async with await asyncio.start_server(loading, "127.0.0.1", 0) as store:
        url = f"redis://127.0.0.1:{store.sockets[0].getsockname()[1]}"
        words = ("--listen", "127.0.0.1:0", "--redis", url, "--processes", "2", "--log-format", "json")
        async with running(Program("relay", *words, env={"NOTIFY_SOCKET": str(tmp_path / "notify")})) as relay:
            await relay.event("Redis is not ready, waiting for it")
            heard.settimeout(60)
            message, ((_, _, sender),), _, _ = await asyncio.to_thread(heard.recvmsg, 100, 100)
            assert message.startswith(b"EXTEND_TIMEOUT_USEC=")
            assert int.from_bytes(sender[:4], sys.byteorder) == relay.pid

"""What systemd hears: a gateway and a relay say when they are ready, that they live, and that they stop."""

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from rmb_peer.runtime import service_manager
from tests.support.programs import Program, new_secret, running

HALF_A_SECOND = "500000"


@pytest.fixture
def heard(tmp_path: Path) -> Iterator[socket.socket]:
    """The socket of a service manager."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.setblocking(False)
        yield manager


async def next_of(heard: socket.socket) -> str:
    async with asyncio.timeout(60):
        return (await asyncio.get_running_loop().sock_recv(heard, 100)).decode()


@asynccontextmanager
async def told(program: Program, heard: socket.socket) -> AsyncIterator[None]:
    """It lives before and after it is ready."""
    async with running(program):
        while await next_of(heard) != "READY=1":
            pass
        assert await next_of(heard) == "WATCHDOG=1"
        assert await next_of(heard) == "WATCHDOG=1"
        yield
    said = []
    while not said or said[-1] != "STOPPING=1":
        said.append(await next_of(heard))


@pytest.mark.slow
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

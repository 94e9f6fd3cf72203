"""Running bridges: in the process of a test, or as programs in the folder of their cluster."""

import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from types import SimpleNamespace

from rmb_peer.bridges.app import BridgeProcess
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.commands import keys
from rmb_peer.protocol.identity import Identity
from rmb_peer.sdk import DirectClient
from tests.support.bridges import Side
from tests.support.nats import connected, make_stream, nats_server
from tests.support.processes import run_here, run_peer
from tests.support.programs import new_secret
from tests.support.relay_process import RelayProcess
from tests.support.waiting import PATIENCE_S

SEEDS = ("c749c4c7bca73136001520041ac8a00e138dd075da798be33d4644a69cb0c5f8", "d0" * 32)


@asynccontextmanager
async def program(*words, cwd, **variables):
    """A process of ours with its log lines, which is killed at the end if it still runs."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", *words, cwd=cwd, env=os.environ | variables, stderr=asyncio.subprocess.PIPE
    )
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


async def says(process, text):
    """Wait for a line of its log; returns what came until then."""
    lines = []
    async with asyncio.timeout(PATIENCE_S):
        while not lines or text not in lines[-1]:
            line = (await process.stderr.readline()).decode()
            assert line, "".join(lines)
            lines.append(line)
    return lines


@asynccontextmanager
async def running(settings, seed):
    """A bridge in this process; `seed` is a byte, or a secret as in a key file."""
    if isinstance(seed, str):
        identity = Identity.from_secret(seed, "sr25519", os.urandom)
    else:
        identity = Identity.from_mini(bytes([seed]) * 32, "ed25519", lambda count: bytes(count))
    bridge = BridgeProcess(settings, identity, names=None)
    task = asyncio.create_task(bridge.run())
    try:
        yield bridge
        bridge.stop()
        await asyncio.wait_for(task, PATIENCE_S)
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


@asynccontextmanager
async def two_clusters(folder: Path) -> AsyncIterator[tuple[RelayProcess, Side, Side]]:
    """A relay, and two clusters with a stream each."""
    async with AsyncExitStack() as stack:
        relay = await RelayProcess.start(folder / "relay")
        stack.push_async_callback(relay.end)
        made = []
        for twin in (1, 2):
            server = await stack.enter_async_context(nats_server(folder / f"nats{twin}"))
            connection = await stack.enter_async_context(connected(NatsLogin((server.url,))))
            await make_stream(connection, "PLANT", "plant.>")
            home = folder / str(twin)
            home.mkdir()
            made.append(Side(twin, server, connection, home))
        yield relay, *made


async def make_identity(side, relay):
    """A twin whose seed lies beside its configuration."""
    (side.folder / "me").write_text(f"0x{SEEDS[side.twin - 1]}")
    (side.folder / "me").chmod(0o600)
    ended = await run_peer("twin", "create", "--relay", relay.url, "--mnemonic-file", str(side.folder / "me"))
    assert ended.code == 0, ended


async def working_key(relay, directory):
    """A new twin: its id, its root secret, the secret of a working key, and a function that revokes that key."""
    root, file = new_secret(), directory / "working.key"
    async with DirectClient(root, [relay.url], register=True) as client:
        twin = client.twin.id

    async def change(*words):
        ended = await run_here(keys.main, *words, "--relay", relay.url, "--mnemonic", root)
        assert ended.code == 0, ended.err

    await change("rotate", "--out", str(file))
    secret = file.read_text().strip()
    return SimpleNamespace(twin=twin, root=root, secret=secret, revoke=lambda: change("revoke", "--all"))


def configure(side, relay, entry):
    """The file of a gateway, with one entry for its bridge."""
    (side.folder / "gateway.toml").write_text(
        f'relay = "{relay.url}"\nmnemonic-file = "me"\nredis = "embedded"\n'
        f'[bridge.nats]\nserver = "{side.nats.url}"\n[[bridge.{entry.pop("what")}.subjects]]\n'
        + "\n".join(f"{name} = {json.dumps(value)}" for name, value in entry.items())
    )

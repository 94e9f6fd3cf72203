"""Backups of a network that runs, restored elsewhere: twins keep their ids, and what waited arrives."""

import asyncio
from pathlib import Path

import pytest
from redis.asyncio import Redis

from relay.cli import main as relay_main
from rmb_peer.cli import main
from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.store.data_format import FILES_FORMAT, NEW_KEY_FORMAT
from tests.support.processes import run_here
from tests.support.programs import GatewayProgram, Program, RelayProgram, Site, new_secret, payload, running, site

pytestmark = pytest.mark.slow


async def test_a_network_moves_to_other_folders(tmp_path: Path) -> None:
    """Relay and gateway are copied while they run. From the copies both start as the same twins; a request that waited
    for its service is answered, and data of a later release is refused."""
    secret = new_secret()
    relay = RelayProgram(tmp_path / "relay")
    async with running(relay), site(tmp_path / "a", [relay.url], secret=secret) as a:
        await a.push(a.twin, cmd="test.later", ret="answers", data="waited")
        while not await a.redis.exists("msgbus.test.later"):
            await asyncio.sleep(0.02)
        saved = await run_here(relay_main, "backup", f"{tmp_path}/relay.backup", "--data", f"{tmp_path}/relay")
        assert (saved.code, saved.err) == (0, ""), saved
        saved = await run_here(main, "backup", f"{tmp_path}/a.backup", "--redis", a.store.url)
        assert (saved.code, saved.err) == (0, ""), saved
        await a.push(a.twin, cmd="test.later", ret="answers")  # goes on after the copy
        twin = a.twin

    for program, name in ((relay_main, "relay"), (main, "a")):
        arguments = ("restore", f"{tmp_path}/{name}.backup", "--data", f"{tmp_path}/new-{name}")
        restored = await run_here(program, *arguments)
        assert (restored.code, restored.err) == (0, ""), restored
        assert (await run_here(program, *arguments)).code == 1  # not empty any more

    store = await EmbeddedValkey.start(tmp_path / "new-a", port=0)
    again = RelayProgram(tmp_path / "new-relay", port=relay.port)
    gateway = GatewayProgram([again.url], store.url, secret)
    try:
        async with running(again), running(gateway):
            moved = Site(gateway, store)
            assert moved.twin == twin
            moved.serve("test.later")
            assert payload(await moved.pop("answers"))
            await moved.close()
        await _is_refused_later(store, gateway)
    finally:
        await store.stop()


async def _is_refused_later(store: EmbeddedValkey, gateway: GatewayProgram) -> None:
    async with Redis.from_url(store.url) as redis:
        await redis.hset("rmb:format", mapping={"version": FILES_FORMAT + 1, "release": "7.0.0"})
        await redis.hset("relay.format", mapping={"version": NEW_KEY_FORMAT + 1, "release": "7.0.0"})
    for program in (gateway.arguments, ("relay", "--listen", "127.0.0.1:0", "--redis", store.url)):
        process = Program(*program, env={"RMB_MNEMONIC": new_secret()})
        await process.start()
        assert await process.ended() == 1
        assert "install release 7.0.0 or later" in process.events[-1]["event"]

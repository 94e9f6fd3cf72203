"""A relay that has lost its data keeps its backup, and can return to it."""

import asyncio
import os
import re
import shutil

import pytest

from relay.app import RelayApp
from relay.cli import main
from relay.settings.flags import parse_arguments
from relay.start_failed import StartFailed
from relay.store import keys
from rmb_peer.commands import service
from rmb_peer.runtime.processes import installed_units
from tests.support.named_network import relay_on
from tests.support.ports import server_port
from tests.support.processes import run_here
from tests.support.services import valkey

pytestmark = pytest.mark.slow

NETWORK = ("--network", "acme", "--tls", "off")


@pytest.mark.ci_rows("before2-after2")
@pytest.mark.parametrize(("before", "after"), [(NETWORK, NETWORK), (NETWORK, ()), ((), ()), ((), NETWORK)])
async def test_a_new_relay_leaves_the_backup(tmp_path, before, after):
    file = tmp_path / "backup"
    async with valkey(tmp_path / "data") as (server, redis):
        async with relay_on(redis, server.url, tmp_path, *before) as relay:
            await relay.command("backup", str(file))
        content = file.read_bytes()
        await redis.flushall()
        await redis.set(keys.SUSPENSIONS, 1)  # data without any identity
        assert (await relay.command("backup", str(file)))[0] == 1
        async with relay_on(redis, server.url, tmp_path, *after) as relay:
            code, _, errors = await relay.command("backup", str(file))
        assert code == 1 and "was not replaced" in errors and file.read_bytes() == content


@pytest.mark.release
async def test_a_relay_with_new_keys_replaces_its_backup(tmp_path):
    file = str(tmp_path / "backup")
    recovery = str(tmp_path / "recovery")
    async with valkey(tmp_path / "data") as (server, redis):
        for flags in ((), (), NETWORK):
            await redis.delete(keys.IDENTITY)
            async with relay_on(redis, server.url, tmp_path, *flags) as relay:
                assert (await relay.command("backup", file))[0] == 0
        await redis.delete(keys.PROCESSES)
        for words in (
            ("recovery-key", recovery),
            ("replace-key", "--recovery-key", recovery, "--since", "1d", "--keep", "all", "--yes"),
            ("backup", file),
        ):
            code, _, errors = await relay.command(*words)
            assert code == 0, errors


@pytest.mark.release
async def test_a_restore_replaces_a_network_that_nobody_has_joined(tmp_path):
    file = str(tmp_path / "backup")
    async with valkey(tmp_path / "data") as (server, redis):
        async with relay_on(redis, server.url, tmp_path / "lost", "--network", "acme") as relay:
            await relay.command("backup", file)
        before = await redis.mget(keys.NETWORK, keys.TLS_KEY)
        await redis.flushall()
        async with relay_on(redis, server.url, tmp_path, "--network", "acme") as relay:
            await relay.invite()
        await redis.delete(keys.PROCESSES)
        code, _, errors = await relay.command("restore", file, "--replace")
        assert code == 0, errors
        async with relay_on(redis, server.url, tmp_path, "--network", "acme"):
            assert await redis.mget(keys.NETWORK, keys.TLS_KEY) == before


@pytest.mark.release
async def test_a_service_does_not_start_on_an_empty_disk(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(installed_units, "SYSTEM_UNITS", tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(service.Manager, "_systemctl", lambda *_: "")
    monkeypatch.chdir(tmp_path)
    address = f"127.0.0.1:{server_port()}"
    flags = ["--listen", address, "--domain", address, "--data", "data", "--drain-s", "0"]
    user = ["--user", "root"] if os.geteuid() == 0 else []
    async with RelayApp(parse_arguments([*flags, "--network", "acme"])):
        assert await asyncio.to_thread(service.main, ["install", "relay", *user, *flags]) == 0
    monkeypatch.setenv(*re.findall(r"Environment=(\w+)=(\w+)", next(tmp_path.rglob("*.service")).read_text())[0])
    async with RelayApp(parse_arguments(flags)):
        assert "outside any network" not in caplog.text
    shutil.rmtree("data")
    with pytest.raises(StartFailed, match="has no network"):
        await RelayApp(parse_arguments(flags)).__aenter__()
    monkeypatch.delenv("RMB_RELAY_NETWORK_KEY")
    async with RelayApp(parse_arguments(flags)):
        assert "outside any network" in caplog.text


async def test_a_redis_that_cannot_write_is_not_taken_for_a_stopped_relay(tmp_path):
    async with valkey(tmp_path) as (server, redis):
        async with relay_on(redis, server.url, tmp_path, *NETWORK) as relay:
            await relay.join("porto")
        await redis.config_set("min-replicas-to-write", 1)
        ended = await run_here(main, "remove", "porto", "--data", str(server.folder))
    assert ended.code == 1 and "has rejected a command" in ended.err

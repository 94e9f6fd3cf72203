"""A relay that has lost its data keeps its backup, and can return to it."""

import pytest

from relay.store import keys
from tests.support.named_network import relay_on
from tests.support.services import valkey

pytestmark = pytest.mark.slow

NETWORK = ("--network", "acme", "--tls", "off")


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

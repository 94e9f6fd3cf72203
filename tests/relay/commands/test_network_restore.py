"""Backups of a relay in a named network."""

import json
from pathlib import Path

import pytest
from websockets.exceptions import InvalidStatus

from relay.cli import main
from relay.commands import network_restore
from relay.store import keys
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.store.archive import check_archive
from rmb_peer.store.data_format import DataUnfit, check_fields
from rmb_peer.store.dump_commands import Command
from tests.support.hosted_registry import signer
from tests.support.named_network import Member, relay_on
from tests.support.processes import run_here
from tests.support.services import valkey
from tests.support.stored_formats import restore

pytestmark = pytest.mark.slow

NETWORK = ("--network", "acme", "--tls", "off")


async def names(relay, *flags):
    return [(site["name"], site["groups"]) for site in json.loads((await relay.command("sites", "--json", *flags))[1])]


async def test_a_restore_undoes_no_change_and_destroys_no_network(tmp_path, monkeypatch):
    plain, other, backup = (str(tmp_path / name) for name in ("plain", "other", "backup"))
    async with valkey(tmp_path / "data") as (server, redis):
        async with relay_on(redis, server.url, tmp_path, *NETWORK) as relay:
            await relay.command("backup", other)
        await redis.flushall()
        async with relay_on(redis, server.url, tmp_path) as relay:
            assert "secret key" not in (await relay.command("backup", plain))[1]
        async with relay_on(redis, server.url, tmp_path, *NETWORK) as relay:
            lisbon, porto = await relay.join("lisbon"), await relay.join("porto")
            assert "secret key of the network acme" in (await relay.command("backup", backup))[1]
            await relay.command("remove", "porto")
            await relay.join("faro", "shops")
        assert [check_archive(tmp_path / name)[0].format for name in ("plain", "backup")] == [1, 2]
        await redis.delete(keys.PROCESSES)
        for file, reason in ((plain, "no named network"), (other, "another network")):
            code, _, errors = await relay.command("restore", file, "--replace")
            assert code == 1 and reason in errors and "nothing was changed" in errors

        with monkeypatch.context() as patched:
            patched.setattr("rmb_peer.store.backup.commands_for", lambda key, _: [Command("SET", (key,))])
            assert (await relay.command("restore", backup, "--replace"))[0] == 1
        assert not await redis.exists(keys.DIRECTORY_REPLACED)

        async def fail(*_):
            raise RegistryUnavailable("Redis has stopped")

        with monkeypatch.context() as patched:
            patched.setattr(network_restore, "_merge", fail)
            assert (await relay.command("restore", backup, "--replace"))[0] == 1
        assert await redis.hexists(keys.FORMAT, "restoring")
        await redis.hset(keys.DIRECTORY_REPLACED, "damaged", "x")
        code, out, errors = await relay.command("restore", backup, "--replace")
        assert code == 0 and "4 later changes" in out and "1 entries" in out, errors
        with pytest.raises(DataUnfit, match="install a later release"):  # the check of releases without networks
            check_fields(await redis.hgetall(keys.FORMAT), "Redis")
        async with relay_on(redis, server.url, tmp_path, *NETWORK) as relay, relay.client(lisbon):
            assert await names(relay) == [("faro", ["shops"]), ("lisbon", [])]
            with pytest.raises(InvalidStatus):
                await relay.client(porto)


@pytest.mark.release
async def test_a_check_opens_the_keys_and_the_directory(tmp_path):
    backup = str(tmp_path / "backup")
    async with valkey(tmp_path / "data") as (server, redis):
        async with relay_on(redis, server.url, tmp_path, "--network", "acme") as relay:
            await relay.command("backup", backup)
            code, out, errors = await relay.command("restore", "--check", backup)
            assert code == 0 and "acme, with its secret key" in out and relay.live.relay_key.hex() in out, errors
        for damage, reason in (
            (("HSET", keys.DIRECTORY_ENTRIES, "x"), "1 invalid entries"),
            (("SET", keys.NETWORK), "network's key"),
            (("SET", keys.TLS_KEY), "TLS key"),
            (("SET", keys.IDENTITY), "not a seed"),
        ):
            await redis.execute_command(*damage, "damaged")
            (tmp_path / "backup").unlink()
            await relay.command("backup", backup)
            code, _, errors = await relay.command("restore", "--check", backup)
            assert code == 1 and reason in errors


@pytest.mark.parametrize("how", ["replace", "interrupted", "empty"])
async def test_a_restore_deletes_and_names_void_and_revoked_invitations(tmp_path, monkeypatch, how):
    backup = str(tmp_path / "backup")
    async with valkey(tmp_path / "data") as (server, redis):
        async with relay_on(redis, server.url, tmp_path, *NETWORK) as relay:
            leaked = await relay.invite("--for", "leaked", "--group=admins", "--reusable")
            still_open = await relay.invite("--once")
            await relay.invite("--for", "faro", "--once")
            await relay.invite("--relay", "--for", "東京")
            await redis.hset(keys.INVITATIONS, "00", '{"for":"relay-of-0.4.0","made":1,"until":null,"once":true}')
            for words in (("partner", "invite", "globex"), ("backup", backup), ("invite", "--revoke", "leaked")):
                assert (await relay.command(*words))[0] == 0
            await relay.app.network.members.invitations.migrate()  # as at the next join
        await (redis.flushall() if how == "empty" else redis.delete(keys.PROCESSES))
        if how == "interrupted":
            with monkeypatch.context() as patched:
                patched.setattr("rmb_peer.store.backup._finish", lambda *_: None)
                await relay.command("restore", backup, "--replace")
            assert await redis.hexists(keys.FORMAT, "restoring")
        code, out, errors = await relay.command("restore", backup, "--replace")
        dropped, _, valid = out.partition("These are valid")
        is_back = how == "empty"
        assert code == 0 and "invalid" not in out, errors
        assert ("globex" in dropped, "leaked" in valid) == (is_back, is_back)
        assert "relay-of-0.4.0" not in valid and "globex" not in valid
        async with relay_on(redis, server.url, tmp_path, *NETWORK) as relay:
            listed = {one["for"] for one in json.loads((await relay.command("invite", "--list", "--json"))[1])}
            assert listed == ({"leaked"} if is_back else {"faro", "guests", "東京", "globex", "relay-of-0.4.0"})
            assert (await relay.claim(signer("thief"), leaked.ticket))[0] == (201 if is_back else 401)
            assert (await relay.claim(signer("porto"), still_open.ticket))[0] == (401 if is_back else 201)


@pytest.mark.release
async def test_a_backup_restores_into_a_new_directory_at_another_address(tmp_path):
    async with valkey(tmp_path / "a") as (server, redis), relay_on(redis, server.url, tmp_path, *NETWORK) as old:
        lisbon = await old.join("lisbon", "shops")
        await old.command("backup", str(tmp_path / "backup"))
    for flags in ((), ("--replace",)):
        ended = await run_here(main, "restore", str(tmp_path / "backup"), "--data", str(tmp_path / "b"), *flags)
        assert ended.code == 0 and b"acme" in ended.out, ended.err
    async with valkey(tmp_path / "b") as (server, redis), relay_on(redis, server.url, tmp_path, *NETWORK) as new:
        assert [relay.name for relay in new.live.directory.relays.values()] == [new.name] != [old.name]
        assert (await new.command("rename", "lisbon", "lisboa"))[0] == 0
        async with new.client(lisbon):
            assert await names(new) == [("lisboa", ["shops"])]


async def test_a_stored_network_of_format_2_opens(tmp_path):
    """The vector is the `dump` of a relay with lisbon (in shops) and the removed porto."""
    stored = json.loads((Path(__file__).parents[2] / "vectors/network_store_2.json").read_text())
    async with valkey(tmp_path / "data") as (server, redis):
        await restore(redis, stored["relay"])
        async with relay_on(redis, server.url, tmp_path, *NETWORK) as relay:
            assert (await names(relay), await names(relay, "--removed")) == ([("lisbon", ["shops"])], [("porto", [])])
            async with relay.client(Member(stored["lisbon"], signer("lisbon"))):
                pass

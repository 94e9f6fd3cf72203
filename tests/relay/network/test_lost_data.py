"""A relay whose Redis is emptied, that has lost its key, or that loses power."""

import asyncio
import os
from functools import partial
from pathlib import Path

import pytest

from relay import cli, own_keys
from relay.start_failed import StartFailed
from relay.store import keys
from tests.relay.network.test_relays import Host, host, listing, pair  # noqa: F401
from tests.support.hosted_registry import signer
from tests.support.services import put_back, snapshot, valkey
from tests.support.waiting import until

# ruff: noqa: F811
pytestmark = pytest.mark.slow
OWN = (keys.IDENTITY, keys.TLS_KEY, keys.ABOUT, keys.NETWORK)


@pytest.mark.release
async def test_an_emptied_redis_gets_all_keys_back_with_the_directory(host, monkeypatch):
    monkeypatch.setattr(own_keys, "LOOK_S", 3600)
    first, second = await host("a"), await host("b")
    await second.join(await first.found(tls="own"), tls="own")
    for one in (first, second):
        before = await one.redis.mget(OWN)
        await one.redis.flushall()
        await one.relay.live.sync()
        assert (await one.relay.command("sites"))[0] == 0
        await one.stop()
        (one.folder / "tls-key.pem").unlink()
        await one.start()
        assert await one.redis.mget(OWN) == before


@pytest.mark.ci_rows("False")
@pytest.mark.parametrize("is_emptied", [True, False])
async def test_sites_groups_and_invitations_return_without_any_gateway(host, is_emptied):
    relay = await (await host("a")).found()
    used, leaked = await relay.invite("--for", "porto", "--once", "--group=shops"), await relay.invite("--for=leaked")
    earlier = await snapshot(relay.redis)
    assert (await relay.claim(signer("porto"), used.ticket))[0] == 201
    assert (await relay.command("invite", "--revoke", "leaked"))[0] == 0
    unused, before = await relay.invite("--for", "faro"), await relay.live.store.digests()
    await relay.live.look()
    await (relay.redis.flushall() if is_emptied else put_back(relay.redis, earlier))
    await relay.live.look()
    assert [(await relay.claim(signer(one.ticket), one.ticket))[0] for one in (used, leaked)] == [401, 401]
    assert await relay.live.store.digests() == before
    assert (await relay.claim(signer("faro"), unused.ticket))[0] == 201


async def test_a_relay_that_is_stopped_right_after_the_loss_stores_everything_first(host, monkeypatch):
    for module in ("own_keys", "directory.live", "network.peers.own_entry"):
        monkeypatch.setattr(f"relay.{module}.LOOK_S", 3600)
    relay = await (one := await host("a")).found(tls="own")
    await relay.invite("--for", "porto")
    await relay.live.look()
    before = await one.redis.mget(OWN), await one.redis.hgetall(keys.DIRECTORY_DIGESTS)
    await one.redis.flushall()
    await one.stop()
    assert (await one.redis.mget(OWN), await one.redis.hgetall(keys.DIRECTORY_DIGESTS)) == before


async def test_a_relay_without_a_network_keeps_its_keys_too(host, monkeypatch):
    monkeypatch.setattr(own_keys, "LOOK_S", 0.01)
    await (one := await host("a")).start("--tls", "own")
    before = await one.redis.mget(OWN)
    await one.redis.flushall()
    await until(lambda: one.redis.exists(keys.ABOUT))
    assert await one.redis.mget(OWN) == before


@pytest.mark.ci_rows("lost1")
@pytest.mark.parametrize("lost", [OWN[:1], OWN[:3]])
async def test_the_advice_for_a_primary_without_its_key_works_while_all_is_stopped(tmp_path, lost):
    async with valkey(tmp_path) as store:
        one = Host(tmp_path, *store)
        old = await one.start("--network", "acme")
        await one.stop()
        await one.redis.hset(keys.REGISTRY_ACCOUNTS, "00" * 32, 1)  # a relay with sites keeps its transport
        await one.redis.delete(*lost)
        with pytest.raises(StartFailed, match=f"relays remove {old.name}.*promote --force"):
            await one.start()
    for words, code in ((["promote"], 1), (["promote", "--force"], 0), (["relays", "remove", old.name], 0)):
        assert await asyncio.to_thread(cli.main, [*words, "--data", str(tmp_path)]) == code
    async with valkey(tmp_path) as (_, one.redis), one.stack:
        new = await one.start()
        assert [(row["name"], row["role"]) for row in (await listing(new))["relays"]] == [(old.name, "primary")]
        assert new.app.tls_pin == old.app.tls_pin


@pytest.mark.release
async def test_a_second_relay_without_its_key_joins_again(pair):
    first, second = pair
    await second.stop()
    await second.redis.delete(*OWN[:3])
    with pytest.raises(StartFailed, match="invite --relay"):
        await second.start()
    assert (await first.relay.command("relays", "remove", second.relay.name))[0] == 0
    again = await second.join(first.relay)
    assert set(again.live.directory.relays) == {first.relay.live.relay_key, again.live.relay_key}


@pytest.mark.release
async def test_a_change_is_synced_before_it_is_confirmed(host, monkeypatch):
    relay, synced = await (await host("a")).found(), [b""]
    monkeypatch.setattr(os, "fsync", lambda file: synced.append(Path(f"/dev/fd/{file}").read_bytes()))
    porto = await relay.join("porto")
    assert porto.signer.account.hex().encode() in synced[-1]
    assert (await relay.command("rename", "porto", "lisbon"))[0] == 0
    assert b"lisbon" in synced[-1]

    monkeypatch.setattr(os, "fsync", lambda _: os.close(-1))
    code, _, errors = await relay.command("rename", "lisbon", "faro")
    assert code == 1 and "may not be on disk" in errors

    monkeypatch.undo()
    await relay.redis.config_set("appendonly", "no")
    assert (await relay.command("rename", "faro", "braga"))[0] == 0


async def test_a_new_network_is_logged_and_the_expected_key_prevents_it(host, caplog):
    caplog.set_level("INFO", "rmb")
    one = await host("a")
    key = (await one.found()).live.network.key.hex()
    await one.stop()
    with pytest.raises(StartFailed, match=f"differs .* {key}"):
        await one.found("--network-key", "0" * 64)
    await one.found("--network-key", key)
    await one.stop()
    await one.redis.flushall()
    for flags in (("--network", "acme"), ()):
        with pytest.raises(StartFailed, match="has no network"):
            await one.start(*flags, "--network-key", key)
    assert not await one.redis.exists(*OWN)
    assert [line.levelname for line in caplog.records if "network is new" in line.message] == ["INFO"]


async def test_each_key_returns_by_itself_as_after_the_loss_of_one_shard(host, monkeypatch):
    monkeypatch.setattr(own_keys, "LOOK_S", 0.01)
    one = await host("a")
    await one.redis.hset(keys.REPLACED_KEYS, "stolen", 1)
    await one.found(tls="own")
    for key in (*OWN, keys.REPLACED_KEYS, keys.FORMAT):
        read = partial(one.redis.get if key in OWN else one.redis.hgetall, key)
        before = await read()
        await one.redis.delete(key)
        await until(read, equals=before)


async def test_embedded_data_that_is_left_behind_is_reported_until_it_is_renamed(host, tmp_path):
    one = await host("a")
    one.folder = tmp_path / "former"
    (left := one.folder / "appendonlydir").mkdir(parents=True)
    for severity in ("error", "warning"):
        await one.stop()
        metrics = (await one.found()).app.metrics
        assert f'code="embedded_data_unused",severity="{severity}"'.encode() in metrics.text()
    left.rename(tmp_path / "old")
    assert b"embedded_data_unused" not in metrics.text()

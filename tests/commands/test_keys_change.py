"""`keys rotate`, `revoke`, `root` and `verify`; as processes in tests/integration/test_sealed_format.py."""

import asyncio
import io
import json
import time
from dataclasses import replace
from pathlib import Path

import pytest

from relay.store.keys import REGISTRY_RECORDS
from rmb_peer.cli import main
from rmb_peer.commands.keys import change as keys_change
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.protocol.working_keys import without_keys
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from rmb_peer.sdk import Call, DirectClient
from tests.support.gateways import new_identity
from tests.support.hosted_registry import hosted
from tests.support.scripted_relay import scripted_relay
from tests.support.services import emptied

ROOT = new_identity("sr25519")


@pytest.fixture
async def keys(store_of_worker, tmp_path, monkeypatch, capsys):
    async def run(*words, given=b""):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(given)))
        code = await asyncio.to_thread(main, ["keys", *words])
        return code, *capsys.readouterr()

    async with emptied(store_of_worker) as redis, hosted(redis) as url:
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("RMB_REGISTRY", url)
        monkeypatch.setenv("RMB_MNEMONIC", "0x" + ROOT.mini.hex())
        run.redis = redis
        run.registry = RelayHostedRegistry(url)
        await run.registry.put(ROOT.signer, frozenset(), ROOT.public_key)
        yield run
        await run.registry.close()


async def test_earlier_keys_end_in_a_day_unless_they_are_kept(keys):
    _, *printed = await keys("rotate", "--out", "a")
    assert "Other sites must then support sealed format 2" in "".join(printed)
    await keys("rotate", "--out", "b", "--days", "30")
    code, out, err = await keys("rotate", "--out", "c", "--keep", "--json")
    assert [round((key["until"] - time.time()) / 86400) for key in json.loads(out)["working_keys"]] == [1, 30, 365]
    assert (code, Path("c").stat().st_mode & 0o777, Path("c").read_text().strip() in out + err) == (0, 0o600, False)
    await keys("revoke", "--all")
    assert (await keys.registry.get(1)).keys == ()


async def test_a_rotation_does_not_undo_a_concurrent_revocation(keys, monkeypatch):
    await keys("rotate", "--out", "stolen")
    before = await keys.registry.get(1)
    revoked = sign_twin(without_keys(before, {before.keys[0].key}, 0), ROOT.signer)
    write = keys_change._write

    async def revoke_first(change, registry, *rest):
        await registry.put_keys(revoked)
        await write(change._replace(twin=replace(change.twin, version=change.twin.version + 1)), registry, *rest)

    monkeypatch.setattr(keys_change, "_write", revoke_first)
    code, _, err = await keys("rotate", "--out", "new")
    assert (code, "has changed meanwhile" in err, (await keys.registry.get(1)).keys) == (1, True, ())


@pytest.mark.slow
async def test_the_registry_rejects_a_change_that_another_has_overtaken(keys, monkeypatch):
    await keys("rotate", "--out", "stolen")
    before = await keys.registry.get(1)
    revoked = sign_twin(without_keys(before, {before.keys[0].key}, 0), ROOT.signer)
    put_keys = RelayHostedRegistry.put_keys

    async def overtaken(registry, record, **condition):
        await put_keys(registry, revoked)
        await put_keys(
            registry, sign_twin(replace(record.twin, version=record.twin.version + 1), ROOT.signer), **condition
        )

    monkeypatch.setattr(RelayHostedRegistry, "put_keys", overtaken)
    code, _, err = await keys("rotate", "--out", "new")
    assert (code, "has changed meanwhile" in err, (await keys.registry.get(1)).keys) == (1, True, ())


@pytest.mark.slow
async def test_a_change_at_a_restored_relay_keeps_the_lost_ones(keys):
    Path("gateway.toml").write_text("")
    site = "--config", "gateway.toml"
    await keys("rotate", "--out", "stolen", *site)
    backup = await keys.redis.hget(REGISTRY_RECORDS, "1")
    await keys("revoke", "--all", *site)
    (kept,) = json.loads((await keys("rotate", "--out", "kept", "--json", *site))[1])["working_keys"]
    await keys.redis.hset(REGISTRY_RECORDS, "1", backup)
    code, out, err = await keys("rotate", "--out", "new", "--keep", "--json", *site)
    assert code == 0 and json.loads(out)["working_keys"][:-1] == [kept], err


@pytest.mark.parametrize("words", [("rotate", "--out", "new"), ("revoke", "--all")])
@pytest.mark.parametrize("is_undone", [False, True])
async def test_a_change_fails_if_a_concurrent_one_undoes_it(keys, monkeypatch, words, is_undone):
    await keys("rotate", "--out", "old")
    before = await keys.registry.get(1)
    put_keys = RelayHostedRegistry.put_keys

    async def overwritten(registry, record, **condition):
        await put_keys(registry, record, **condition)
        later = replace(before if is_undone else record.twin, version=record.twin.version + 1)
        await put_keys(registry, sign_twin(later, ROOT.signer))

    monkeypatch.setattr(RelayHostedRegistry, "put_keys", overwritten)
    code, _, err = await keys(*words)
    assert (code, "has undone" in err) == (int(is_undone), is_undone)


async def test_mistakes_change_nothing(keys):
    await keys("rotate", "--out", "worker")
    before = await keys.registry.get(1)
    for words, code, said in [
        (["root", "--out", "worker"], 1, "File exists"),
        (["rotate", "--out", "x", "--mnemonic-file", "worker"], 1, "give the mnemonic of its root"),
        (["rotate", "--out", "x", "-k", "ed25519"], 1, "check --key-type"),
        (["revoke"], 2, "or give --all; twin 1 has 5"),
        (["revoke", "11" * 32], 2, "is not a working key"),
        (["revoke", ROOT.account.hex()], 2, "keys root"),
    ]:
        result = await keys(*words)
        assert (result[0], said in result[2]) == (code, True), result
    assert (await keys.registry.get(1), Path("x").exists()) == (before, False)


@pytest.mark.slow
async def test_a_proof_holds_for_that_very_request(keys):
    await keys("rotate", "--out", "worker")
    async with (
        scripted_relay() as relay,
        DirectClient(Path("worker").read_text().strip(), [relay.url], registry=keys.registry) as client,
    ):
        client.command("order")(lambda request: request.proof)
        [answer] = await client.call_many([Call(1, "order", 7, session=client.session, sign=True)], timeout_s=60)
    assert "twin 1 signed this request for order" in (await keys("verify", given=answer.payload))[1]
    changes = {"cmd": "other", "dat": "OA==", "src": "2", "now": 5, "exp": 5, "tag": "x", "shm": None, "ref": "x"}
    for name, value in (changes | {"json": 8}).items():
        assert (await keys("verify", given=json.dumps(answer.json() | {name: value}).encode()))[0] == 1
    for junk in (b"", b"[]", b'{"proof": {}}', answer.payload.replace(b'"key":"', b'"key":"x')):
        assert (await keys("verify", given=junk))[0] == 2
    await keys("revoke", "--all")
    assert "does not list that key" in (await keys("verify", given=answer.payload))[2]

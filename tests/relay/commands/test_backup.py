"""What a backup of a relay has; `integration/test_backup.py` restores one."""

import os
import re
from pathlib import Path

import orjson
import pytest
from redis import Redis

from relay.cli import main
from relay.commands.access_review import LISTED_MAX
from relay.commands.backup import RELAY
from relay.store import keys
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.ss58 import encode_account
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.protocol.working_keys import with_new_key
from rmb_peer.store.archive import BackupBad, Entry, Header, entries_of, new_archive
from rmb_peer.store.backup import BackupScope, back_up, restore
from tests.support.processes import run_here


def test_every_key_of_a_relay_is_in_it() -> None:
    """A key with another beginning would be lost, without a word."""
    source = Path(keys.__file__).read_text(encoding="utf-8")
    names = [value for name, value in vars(keys).items() if name.isupper() and isinstance(value, str)]
    names.remove(keys.COPY)  # a suffix of other keys
    names += re.findall(r'return f"(\w+[.:][^"]*)"', source)
    assert len(names) > 30
    assert [name for name in names if not name.encode().startswith(RELAY.prefixes) and not name.startswith("m:")] == []


def test_followers_of_the_registry_begin_anew(store_of_worker: str, tmp_path: Path) -> None:
    """A restored registry counts its changes from an earlier number: under the old name those since would be missed."""
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.set(keys.REGISTRY_FEED, "name")
        redis.set(keys.REGISTRY_LAST_CHANGE, 7)
        back_up(redis, RELAY, tmp_path / "x", pause_s=30)
        redis.flushall()
        restore(redis, RELAY, tmp_path / "x")
        assert redis.get(keys.REGISTRY_LAST_CHANGE) == b"7"
        assert not redis.exists(keys.REGISTRY_FEED)


ROOT, KEPT, REVOKED = (Identity.from_secret("0x" + digit * 64, "ed25519", os.urandom) for digit in "123")


def store_record(redis, twin_id, *working):
    twin = Twin(twin_id, ROOT.account, frozenset(), None, 1)
    for key in working:
        twin = with_new_key(twin, key.signer, 10**9, 2**32 - 1, None)
    redis.hset(keys.REGISTRY_RECORDS, twin_id, orjson.dumps(sign_twin(twin, ROOT.signer).to_json()))


@pytest.fixture
def withdrawn(store_of_worker, tmp_path):
    """A store in which one of each kind was withdrawn after the backup `x`."""
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        for name, until_s in {"ann": None, "work shop": None, "unused": 1, "used": 1}.items():
            redis.hset(keys.INVITATIONS, name, orjson.dumps({"for": name, "made": 0, "until": until_s}))
        redis.hset(keys.INVITED, "used:1", 0)
        store_record(redis, 1, KEPT, REVOKED)
        for twin in (2, 3, 4):
            store_record(redis, twin)
        redis.sadd(keys.SUSPENDED, 4)
        back_up(redis, RELAY, tmp_path / "x", pause_s=30)
        redis.hdel(keys.INVITATIONS, "work shop")
        store_record(redis, 1, KEPT)
        redis.sadd(keys.SUSPENDED, 2)
        redis.hdel(keys.REGISTRY_RECORDS, 3)
        redis.mset({"relay.later": 1, keys.REGISTRY_FEED: "name", "shop:price": 5})
        yield redis


def listed(ended):
    assert ended.code == 0, ended.err
    return [line.strip() for line in ended.out.decode().splitlines() if line.startswith("    ")]


def everything(redis):
    return {key: redis.dump(key) for key in redis.scan_iter()}


async def test_restore_lists_what_is_valid_again(withdrawn, tmp_path):
    ended = await run_here(main, "restore", str(tmp_path / "x"), "--data", str(tmp_path / "data"))
    working = [f"twin 1: {encode_account(key)}" for key in sorted((KEPT.account, REVOKED.account))]
    assert listed(ended) == ["'work shop'", "ann", "used", "twin 1", "twin 2", "twin 3", "twin 4", *working]
    for command in ("twins suspend", "twins delete", "invite --revoke", "keys revoke", "keys root"):
        assert command in ended.out.decode()


async def test_replace_lists_the_difference(withdrawn, store_of_worker, tmp_path):
    words = "restore", str(tmp_path / "x"), "--redis", store_of_worker, "--replace"
    withdrawn.set(RELAY.staging + b"relay.interrupted", 1)
    revoked = f"twin 1: {encode_account(REVOKED.account)}"
    assert listed(await run_here(main, *words)) == ["'work shop'", "twin 2", "twin 3", revoked]
    restored = {entry.key for entry in entries_of(tmp_path / "x")}
    assert set(withdrawn.keys()) == {*restored, keys.FORMAT.encode(), b"shop:price"}
    assert b"No revocation" in (await run_here(main, *words)).out


async def test_the_processes_in_a_backup_are_not_running(withdrawn, store_of_worker, tmp_path):
    withdrawn.zadd(keys.PROCESSES, {"process": 2**50})
    with new_archive(tmp_path / "live", Header("relay", 1, "0.1.0", "2020", "")) as archive:
        archive.add(Entry(keys.PROCESSES.encode(), withdrawn.dump(keys.PROCESSES)))
    withdrawn.flushall()
    for flags in ((), ("--replace",)):
        ended = await run_here(main, "restore", str(tmp_path / "live"), "--redis", store_of_worker, *flags)
        assert ended.code == 0, ended.err


async def test_the_list_is_bounded(withdrawn, store_of_worker, tmp_path):
    withdrawn.sadd(keys.SUSPENDED, *range(100, 200))
    ended = await run_here(main, "restore", str(tmp_path / "x"), "--redis", store_of_worker, "--replace")
    assert len(listed(ended)) == LISTED_MAX + 4 and f"and {101 - LISTED_MAX} more" in listed(ended)


async def test_a_failed_replace_changes_nothing(withdrawn, store_of_worker, tmp_path):
    """The store rejects a late key, or a relay is running."""
    good = withdrawn.dump("relay.later")
    with new_archive(tmp_path / "bad", Header("relay", 1, "0.1.0", "2020", "")) as archive:
        archive.add(Entry(b"relay.later", good))
        archive.add(Entry(b"relay.bad", good[:-1]))
    for name, alive_until_ms, reason in (("bad", 1, "relay.bad"), ("x", 2**50, "stop it")):
        withdrawn.zadd(keys.PROCESSES, {"process": alive_until_ms})
        before = everything(withdrawn)
        ended = await run_here(main, "restore", str(tmp_path / name), "--redis", store_of_worker, "--replace")
        assert ended.code == 1 and reason in ended.err
        assert everything(withdrawn) == before


def test_a_backup_cannot_overwrite_keys_of_other_programs(store_of_worker, tmp_path):
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.set("shop:price", "forged")
        back_up(redis, BackupScope("relay", keys.FORMAT), tmp_path / "x", pause_s=30)
        redis.set("shop:price", "real")
        with pytest.raises(BackupBad, match="shop:price"):
            restore(redis, RELAY, tmp_path / "x")
        assert (redis.keys(), redis.get("shop:price")) == ([b"shop:price"], b"real")

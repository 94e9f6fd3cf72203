"""What a backup of a relay has; `integration/test_backup.py` restores one."""

import re
from pathlib import Path

import pytest
from redis import Redis

from relay.cli import main
from relay.commands.backup import RELAY
from relay.store import keys
from rmb_peer.store.archive import BackupBad
from rmb_peer.store.backup import Kept, back_up, restore
from tests.support.processes import run_here


def test_every_key_of_a_relay_is_in_it() -> None:
    """A key with another beginning would be lost, without a word."""
    source = Path(keys.__file__).read_text(encoding="utf-8")
    names = [value for name, value in vars(keys).items() if name.isupper() and isinstance(value, str)]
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


async def test_restore_says_what_to_repeat(store_of_worker, tmp_path):
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.set(keys.REGISTRY_LAST_CHANGE, 7)
        back_up(redis, RELAY, tmp_path / "x", pause_s=30)
    ended = await run_here(main, "restore", str(tmp_path / "x"), "--data", str(tmp_path / "data"))
    assert ended.code == 0, ended.err
    for command in ("twins suspend", "twins delete", "invite --revoke", "keys revoke", "keys root"):
        assert command in ended.out.decode()


def test_a_backup_cannot_overwrite_keys_of_other_programs(store_of_worker, tmp_path):
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.set("shop:price", "forged")
        back_up(redis, Kept("relay", keys.FORMAT), tmp_path / "x", pause_s=30)
        redis.set("shop:price", "real")
        with pytest.raises(BackupBad, match="shop:price"):
            restore(redis, RELAY, tmp_path / "x")
        assert (redis.keys(), redis.get("shop:price")) == ([b"shop:price"], b"real")

"""What a backup of a gateway has; `integration/test_backup.py` restores one."""

from pathlib import Path

import pytest
from redis import Redis

from rmb_peer.commands import dead
from rmb_peer.commands.backup import GATEWAY
from rmb_peer.commands.restore import main
from rmb_peer.protocol.twin import FormerRoot, Twin
from rmb_peer.queues import keys
from rmb_peer.registry.persistent_cache import encode_twin
from rmb_peer.store.archive import entries_of
from rmb_peer.store.backup import BackupFailed, back_up, restore


def test_numbers_of_topics_begin_anew(store_of_worker: str, tmp_path: Path) -> None:
    """With those of the backup, what is published next would pass for what was published since."""
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.hset(keys.TOPIC_NUMBERS, "news", "1800000000000 7")
        redis.rpush("answers of a program", "x")
        back_up(redis, GATEWAY, tmp_path / "x", pause_s=30)
    assert [entry.key for entry in entries_of(tmp_path / "x")] == [b"answers of a program"]


@pytest.mark.slow
def test_a_check_leaves_the_target_empty(store_of_worker: str, tmp_path: Path) -> None:
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.rpush("answers", "x")
        back_up(redis, GATEWAY, file := tmp_path / "x", pause_s=30)
        redis.flushall()
        assert (main(["--check", str(file), "--redis", store_of_worker]), redis.dbsize()) == (0, 0)
    file.write_bytes(file.read_bytes()[:-1])
    assert main(["--check", str(file)]) == 1


def test_a_restore_as_the_gateways_user_needs_restore_only_for_a_foreign_type(
    store_of_worker: str, tmp_path: Path
) -> None:
    """RESTORE is in `@dangerous`, which the manual's user lacks. The permission in the advice is enough."""
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.rpush("answers", "x")
        back_up(redis, GATEWAY, tmp_path / "x", pause_s=30)
        redis.hsetex("cart", "a", 1, ex=3600)
        back_up(redis, GATEWAY, tmp_path / "foreign", pause_s=30)
        redis.flushall()
        redis.execute_command("ACL SETUSER restorer on >secret ~* +@all -@dangerous +info +sort +client")
        try:
            with Redis.from_url(store_of_worker, username="restorer", password="secret") as limited:
                restore(limited, GATEWAY, tmp_path / "x")
                with pytest.raises(BackupFailed, match=r"`\+restore`"):
                    restore(limited, GATEWAY, tmp_path / "foreign", replace=True)
                redis.execute_command("ACL SETUSER restorer +restore")
                restore(limited, GATEWAY, tmp_path / "foreign", replace=True)
        finally:
            redis.acl_deluser("restorer")
        assert redis.lrange("answers", 0, -1) == [b"x"] and redis.httl("cart", "a")[0] > 0


def test_only_the_same_site_replaces_its_backup(store_of_worker: str, tmp_path: Path) -> None:
    def back_up_as(account: bytes, *roots: FormerRoot) -> None:
        redis.set(keys.OWN_RECORD, encode_twin(Twin(7, account, frozenset(), None, roots=roots), "relay"))
        back_up(redis, GATEWAY, file, pause_s=30)

    file = tmp_path / "x"
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        back_up_as(b"a" * 32)
        content = file.read_bytes()
        with pytest.raises(BackupFailed, match="another site, twin 7"):
            back_up_as(b"b" * 32)
        redis.rename(keys.OWN_RECORD, "data without an identity")
        with pytest.raises(BackupFailed, match="another site, twin 7"):
            back_up(redis, GATEWAY, file, pause_s=30)
        assert file.read_bytes() == content
        back_up_as(b"b" * 32, FormerRoot(b"a" * 32, b"e" + bytes(64)))
        assert file.read_bytes() != content


@pytest.mark.slow
def test_a_restore_names_the_data_that_is_in_its_way(store_of_worker: str, tmp_path: Path, capsys) -> None:
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.rpush("answers", "x")
        back_up(redis, GATEWAY, tmp_path / "x", pause_s=30)
    assert [main([str(tmp_path / "x"), "--data", str(tmp_path / "store")]) for _ in range(2)] == [0, 1]
    assert str(tmp_path / "store") in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("waiting", [0, 2])
def test_a_restore_counts_what_may_happen_again(store_of_worker: str, tmp_path: Path, capsys, waiting) -> None:
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        for name in ("answers", *[keys.ORDERED] * waiting):
            redis.rpush(name, "{}")
        redis.zadd(keys.LATER, {"not due": 2**34} | {f"overdue {number}": 5 for number in range(waiting)})
        back_up(redis, GATEWAY, file := tmp_path / "x", pause_s=30)
        redis.flushall()
    assert main([str(file), "--redis", store_of_worker]) == 0
    printed = capsys.readouterr().out
    for what in ("ordered lists wait", "scheduled messages and retries"):
        assert (f"{what} in this backup: {waiting}." in printed) == bool(waiting)


@pytest.mark.slow
@pytest.mark.parametrize("scheduled", [0, 2])
def test_a_restore_counts_what_may_have_been_cancelled(store_of_worker, tmp_path, capsys, scheduled):
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.rpush("answers", "{}")
        for number in range(scheduled):
            redis.zadd(keys.LATER, {f"not due {number}": 2**34, f"overdue {number}": 5})
        back_up(redis, GATEWAY, file := tmp_path / "x", pause_s=30)
        redis.flushall()
    assert main([str(file), "--redis", store_of_worker]) == 0
    printed = capsys.readouterr().out
    assert (f"wait for their time in this backup: {scheduled}." in printed) == bool(scheduled)


@pytest.mark.slow
def test_a_bulk_retry_leaves_the_messages_from_before_a_restore(store_of_worker: str, tmp_path: Path, capsys) -> None:
    """They may have been retried or have finished after the backup."""

    def add(reference: str, **more: str) -> str:
        return redis.xadd(keys.DEAD, {"kind": "request", "reason": "failed", "raw": reference, **more}).decode()

    def retry(*flags: str) -> tuple[int, list[bytes]]:
        code = dead.main(["retry", *flags, "--redis", store_of_worker])
        return code, redis.rpop(keys.LOCAL_REQUESTS, 9) or []

    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        named = add("named")
        add("in the backup")
        back_up(redis, GATEWAY, file := tmp_path / "x", pause_s=30)
        redis.flushall()
        assert main([str(file), "--redis", store_of_worker]) == 0
        assert "dead letters in this backup: 2" in capsys.readouterr().out
        now_s = redis.time()[0]
        add("accepted earlier", order=f"{now_s - 60:010}{0:012}")
        add("accepted later", order=f"{now_s + 60:010}{0:012}")
        assert retry("--all") == (1, [b"accepted later"])
        assert "add --restored" in capsys.readouterr().err
        assert retry(named) == (0, [b"named"])
        assert retry("--all", "--restored") == (0, [b"accepted earlier", b"in the backup"])

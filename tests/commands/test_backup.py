"""What a backup of a gateway has; `integration/test_backup.py` restores one."""

from pathlib import Path

import pytest
from redis import Redis

from rmb_peer.commands.backup import GATEWAY
from rmb_peer.commands.restore import main
from rmb_peer.queues import keys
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


def test_a_restore_as_the_gateways_user_names_the_permission(store_of_worker: str, tmp_path: Path) -> None:
    """RESTORE is in `@dangerous`, which the manual's user lacks. The permission in the advice is enough."""
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.rpush("answers", "x")
        back_up(redis, GATEWAY, tmp_path / "x", pause_s=30)
        redis.flushall()
        redis.execute_command("ACL SETUSER restorer on >secret ~* +@all -@dangerous +info +sort +client")
        try:
            with Redis.from_url(store_of_worker, username="restorer", password="secret") as limited:
                with pytest.raises(BackupFailed, match=r"`\+restore`"):
                    restore(limited, GATEWAY, tmp_path / "x")
                redis.execute_command("ACL SETUSER restorer +restore")
                restore(limited, GATEWAY, tmp_path / "x")
        finally:
            redis.acl_deluser("restorer")
        assert redis.lrange("answers", 0, -1) == [b"x"]

"""`rmb-peer restore` with a bridge whose positions are in Redis."""

from dataclasses import replace
from pathlib import Path

import pytest
from redis import Redis

from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.state.positions import KEY
from rmb_peer.commands import backup, restore


@pytest.mark.parametrize("reread_through", [0, 5])
def test_a_restore_marks_the_positions_in_redis(tmp_path: Path, store_of_worker: str, reread_through: int) -> None:
    flags = [str(tmp_path / "backup"), "--redis", store_of_worker]
    progress = Progress(local={"JOBS": 3})
    progress.coverage.reread_through = reread_through
    with Redis.from_url(store_of_worker, decode_responses=True) as redis:
        redis.flushall()
        redis.hset(KEY, mapping={"jobs": progress.to_text(), "other": '{"time_s": 5}'})
        assert backup.main([*flags, "--pause-s", "30"]) == 0
        redis.flushall()
        assert restore.main(flags) == 0
        assert Progress.from_text(redis.hget(KEY, "jobs")) == replace(progress, is_restored=True)
        assert redis.hget(KEY, "other") == '{"time_s": 5}'

"""Copies of a store: complete, of one instant, and back into an empty store only."""

import asyncio
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from redis import Redis

from rmb_peer.store.archive import BackupBad, entries_of
from rmb_peer.store.backup import BackupFailed, BackupScope, back_up, restore
from rmb_peer.store.data_format import DataUnfit
from rmb_peer.store.library import open_synchronous_redis
from tests.support.waiting import NEVER_S, PATIENCE_S

ALL, SOME = BackupScope("gateway", "rmb:format"), BackupScope("relay", "relay.format", (b"relay.", b"stream:"))


@pytest.fixture
def redis(store_of_worker: str) -> Iterator[Redis]:
    client = Redis.from_url(store_of_worker)
    client.flushall()
    yield client
    client.close()


def fill(redis: Redis) -> dict[bytes, bytes]:
    """One key of each type; their values as DUMP tells them."""
    redis.set("string", b"\x00\xff")
    redis.set("relay.expires", "soon", px=600_000)
    redis.rpush("list", *range(1000))
    redis.hset("hash", mapping={"a": 1})
    redis.sadd("set", "a", "b")
    redis.zadd("sorted", {"a": 1.5})
    redis.xadd("stream:7", {"_": b"envelope"}, id="5-1")
    redis.xgroup_create("stream:7", "group")
    redis.mset({f"relay.{number}": number for number in range(1100)})  # more than one batch
    return dump(redis)


def dump(redis: Redis) -> dict[bytes, bytes]:
    return {key: redis.dump(key) for key in redis.scan_iter(count=1000) if not key.endswith(b"format")}


@pytest.mark.release
def test_everything_comes_back(redis: Redis, tmp_path: Path) -> None:
    """Every type, expiries, and what streams remember; in another database of the same server."""
    before = fill(redis)
    assert back_up(redis, ALL, tmp_path / "x", pause_s=30).keys == len(before)
    redis.flushall()
    assert restore(redis, ALL, tmp_path / "x").keys == len(before)
    assert dump(redis) == before
    assert 0 < redis.pttl("relay.expires") <= 600_000
    assert redis.hgetall("rmb:format") == {b"version": b"1", b"release": b"0.1.0"}


@pytest.mark.slow
def test_a_store_without_scripts_that_only_read(redis: Redis, store_of_worker: str, tmp_path: Path) -> None:
    """Redis 6.2, or a user who may not run them: the copy is the same."""
    before = fill(redis)
    redis.execute_command("ACL", "SETUSER", "few", "on", ">x", "~*", "+@all", "-eval_ro")
    with Redis.from_url(store_of_worker.replace("//", "//few:x@")) as few:
        back_up(few, ALL, tmp_path / "x", pause_s=30)
    redis.flushall()
    restore(redis, ALL, tmp_path / "x")
    assert dump(redis) == before
    assert 0 < redis.pttl("relay.expires") <= 600_000


@pytest.mark.release
def test_only_what_is_ours_is_copied(redis: Redis, tmp_path: Path) -> None:
    """A relay may share its database, and comes back beside the others' keys."""
    before = fill(redis)
    ours = {key: value for key, value in before.items() if key.startswith((b"relay.", b"stream:"))}
    back_up(redis, SOME, tmp_path / "x", pause_s=30)
    assert {entry.key for entry in entries_of(tmp_path / "x")} == set(ours)
    redis.delete(*ours)
    restore(redis, SOME, tmp_path / "x")
    assert dump(redis) == before


@pytest.mark.release
def test_nothing_is_written_while_it_is_copied(redis: Redis, store_of_worker: str, tmp_path: Path) -> None:
    """Entries that move from list to list are in one of them, not in both or none."""
    fill(redis)
    redis.rpush("rmb:a", *range(50))

    async def move_and_copy() -> None:
        def move() -> None:
            with Redis.from_url(store_of_worker) as mover:
                while not done.is_set():
                    mover.lmove("rmb:a", "zz", "LEFT", "RIGHT") or mover.rename("zz", "rmb:a")

        moving = asyncio.create_task(asyncio.to_thread(move))
        try:
            for number in range(5):
                await asyncio.to_thread(back_up, redis, ALL, tmp_path / str(number), pause_s=30)
        finally:
            done.set()
            await moving

    done = asyncio.Event()
    asyncio.run(move_and_copy())
    for number in range(5):
        redis.flushall()
        restore(redis, ALL, tmp_path / str(number))
        assert redis.llen("rmb:a") + redis.llen("zz") == 50


@pytest.mark.slow
def test_the_store_does_not_pause_for_longer_than_allowed(
    redis: Redis, tmp_path: Path, store_of_worker: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No file then, and writes go on without waiting for the pause to expire."""
    fill(redis)
    monkeypatch.setattr(
        "rmb_peer.store.backup._pause", lambda server, _: server.client_pause(NEVER_S * 1000, all=False)
    )
    with pytest.raises(BackupFailed, match="--pause-s"):
        back_up(redis, ALL, tmp_path / "x", pause_s=0.001)
    try:
        with open_synchronous_redis(store_of_worker, answer_s_max=PATIENCE_S) as writer:
            assert writer.set("a", 1)
    finally:
        redis.client_unpause()
    assert list(tmp_path.iterdir()) == []


@pytest.mark.release
def test_a_store_with_something_in_it_is_left_alone(redis: Redis, tmp_path: Path) -> None:
    """So is one whose backup is of the other program."""
    before = fill(redis)
    back_up(redis, ALL, tmp_path / "x", pause_s=30)
    with pytest.raises(BackupFailed, match="not empty"):
        restore(redis, ALL, tmp_path / "x")
    with pytest.raises(BackupBad, match="of a gateway, not of a relay"):
        restore(redis, SOME, tmp_path / "x")
    assert dump(redis) == before


def test_an_empty_store_gives_no_backup(redis: Redis, tmp_path: Path) -> None:
    """Most likely it is the wrong one."""
    with pytest.raises(BackupFailed, match="check the URL"):
        back_up(redis, ALL, tmp_path / "x", pause_s=30)


@pytest.mark.release
def test_a_restore_that_was_cut_off_is_done_again(redis: Redis, tmp_path: Path) -> None:
    """Until then the store cannot be backed up either."""
    before = fill(redis)
    back_up(redis, ALL, tmp_path / "x", pause_s=30)
    redis.delete("hash", "set")
    redis.set("left", "over")
    redis.hset("rmb:format", "restoring", 1)
    with pytest.raises(DataUnfit):
        back_up(redis, ALL, tmp_path / "x", pause_s=30)
    restore(redis, ALL, tmp_path / "x")
    assert dump(redis) == before


def test_what_has_expired_stays_away(redis: Redis, tmp_path: Path) -> None:
    """It is counted."""
    redis.set("a", 1)
    redis.set("b", 1, px=300)
    back_up(redis, ALL, tmp_path / "x", pause_s=30)
    while redis.exists("b"):
        time.sleep(0.02)
    redis.flushall()
    assert restore(redis, ALL, tmp_path / "x").expired == 1
    assert set(redis.keys()) == {b"a", b"rmb:format"}


def test_only_a_backup_of_the_same_program_is_replaced(redis, tmp_path):
    """Through a symbolic link, which stays."""
    redis.set("relay.a", 1)
    (link := tmp_path / "latest").symlink_to("x")
    back_up(redis, SOME, link, pause_s=30)
    redis.set("relay.b", 1)
    back_up(redis, SOME, link, pause_s=30)
    with pytest.raises(OSError, match="not a backup of a gateway"):
        back_up(redis, ALL, link, pause_s=30)
    assert link.is_symlink() and len(list(entries_of(tmp_path / "x"))) == 2

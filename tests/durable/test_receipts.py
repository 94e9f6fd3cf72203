"""Nothing about a new message is visible before the disk has it. The real sync runs behind a gate."""

import asyncio
import errno
import time
from pathlib import Path

import pytest

from rmb_peer.durable import keys, redis_sync
from rmb_peer.durable.redis_sync import RedisSync, has_written
from rmb_peer.embedded.repair import MANIFEST
from rmb_peer.queues.database.retrying_store import RetryingStore
from tests.durable.test_local_programs import Site
from tests.durable.test_local_programs import site as site
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio(loop_scope="session")


class Gate:
    def __init__(self) -> None:
        self.is_open, self.calls, self._sync_file = False, 0, redis_sync.sync_file

    def __call__(self, descriptor: int, *, data_only: bool) -> None:
        self.calls += 1
        if not self.is_open:
            raise OSError(errno.EIO, "Input/output error")
        self._sync_file(descriptor, data_only=data_only)


@pytest.fixture
def gate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Gate:
    (tmp_path / "appendonly.aof.1.incr.aof").touch()
    (tmp_path / MANIFEST).write_text("file appendonly.aof.1.incr.aof seq 1 type i\n")
    monkeypatch.setattr(redis_sync, "RETRY_S", 0.001)
    monkeypatch.setattr(redis_sync, "sync_file", made := Gate())
    return made


@pytest.mark.parametrize("restarts", [False, True])
async def test_receipts_and_batches_wait_for_the_sync(site: Site, gate: Gate, tmp_path: Path, restarts: bool) -> None:
    files = RedisSync(RetryingStore(site.client), tmp_path)
    site.start({}, files)
    await site.send(receipt="accepted")
    await site.send(cmd="system.local")
    if restarts:
        site.start({}, files)
    batch = asyncio.create_task(site.local.queue.select("7", None, 10, 10_000, time.time()))
    await until(lambda: gate.calls > 1)
    await site.send(receipt="accepted")
    assert (await site.told(), batch.done()) == ([], False)
    gate.is_open = True
    await batch
    assert await site.told() == ["accepted", 403]  # the last message is newer than that sync
    await site.local.queue.stop(await site.local.queue.first("7"), 0)
    assert (await site.told(), await site.redis.xlen(keys.RECEIPTS)) == (["accepted"], 0)


async def test_calls_during_a_sync_share_the_next(site: Site, gate: Gate, tmp_path: Path) -> None:
    gate.is_open = True
    files = RedisSync(RetryingStore(site.client), tmp_path)
    await asyncio.gather(*(files.sync() for _ in range(8)))
    assert gate.calls == 2


async def test_an_unreadable_manifest_does_not_count_as_synced(tmp_path: Path) -> None:
    with pytest.raises(OSError, match=MANIFEST):
        RedisSync(None, tmp_path)._sync_files()


async def test_only_a_complete_write_counts(site: Site) -> None:
    before = {name: str(value) for name, value in (await site.redis.info("persistence")).items()}
    before |= {"aof_current_size": "100", "aof_rewrite_in_progress": "1"}
    grown = before | {"aof_current_size": "200"}
    assert has_written(before, grown)
    for now in (before, grown | {"aof_rewrite_in_progress": "0"}, grown | {"aof_last_write_status": "err"}):
        assert not has_written(before, now)

"""A file stays as long as a message, retry or dead letter needs it, and no longer. On a real Redis and directory."""

import asyncio
import errno
import json
import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from redis import Redis

from rmb_peer.commands.shared.message_files import fail_without_files, left_out
from rmb_peer.durable import keys
from rmb_peer.durable.accepting.intake import Offer
from rmb_peer.durable.base import MessageId, Outcome
from rmb_peer.durable.files import folder, problems, sweeping, troubles
from rmb_peer.durable.files.taking import take_first
from rmb_peer.durable.letters.letter import Letter
from rmb_peer.durable.letters.stream import DeadStream
from rmb_peer.durable.local_messages import durable_uid
from rmb_peer.gateway.sending.file_lane import check_directory, prepare_directory
from rmb_peer.protocol.ids import request_uid
from rmb_peer.protocol.pb.durable_pb2 import Ack, Message
from rmb_peer.queues.codec.messages import parse_request, parse_response
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.database.rollbacks import Rollbacks
from rmb_peer.queues.keys import (
    DEAD,
    FILE_RETRIES_PREFIX,
    FILES,
    FILES_OUT,
    FORMAT,
    LATER,
    LOCAL_REPLIES,
    LOCAL_REQUESTS,
)
from rmb_peer.queues.lists.cancel_search import CancelSearch
from rmb_peer.queues.received.formats import name_of
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.store.data_format import COMPACT_FORMAT, FILES_FORMAT, DataUnfit, check_format
from tests.durable.test_arriving_files import Lab, message
from tests.durable.test_failed_copies import UID, take_report, work
from tests.durable.test_local_programs import DAY_S, Site
from tests.durable.test_local_programs import site as site
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio(loop_scope="session")

FAILURE = json.dumps({"ref": UID, "dst": "7", "err": {"code": 1, "message": "no"}})


class Keeper(Lab):
    """A site that sends and receives files. `during_sync` runs in place of the sync of Redis."""

    def __init__(self, site: Site, root: Path, blocking: Redis) -> None:
        super().__init__(site, root)
        self.redis, self.blocking, self.dead = site.redis, blocking, DeadStream(blocking)
        self.rollbacks = Rollbacks(store := RetryingStore(site.client))
        self.sweeper = sweeping.FileSweeper(self.folder, store, self.rollbacks, self)
        self.during_sync = lambda: asyncio.sleep(0)

    async def sync(self) -> None:
        await self.during_sync()

    async def kept(self) -> int:
        """Sweep, and return the number of files."""
        await self.sweeper.sweep()
        return len([*self.folder.held.iterdir(), *self.folder.received.iterdir()])

    async def send_file(self, **fields: Any) -> str:
        (self.folder.out / "scan").write_bytes(b"scan")
        usual = {"cmd": "x", "dst": 7, "json": 1, "keep": DAY_S, "one_way": True, "file": "scan"}
        return await self.accept(json.dumps(usual | fields).encode())

    async def accept(self, raw: bytes) -> str:
        taken, request = await self.site.take(raw), parse_request(raw)
        uid = durable_uid(request_uid(b"key", taken.entry))
        (file,) = take_first(self.folder, [(uid, request.durability.file)])
        await self.site.local.intake.accept([Offer(taken, uid, request, request.payload, file=file)])
        return uid

    async def conclude(self, **outcome: Any) -> None:
        """Take the messages for twin 7 from their queue."""
        ids = [one for one in map(MessageId.parse, await self.redis.zrange(keys.INDEX, 0, -1)) if one.site == "7"]
        (record,) = await self.site.local.queue.records(ids)
        await self.site.local.conclude([Outcome(*ids, record, 7, **outcome)])

    async def finish(self, uid: str, source: int = 7, **fields: Any) -> None:
        await self.site.report(uid, source, Message.FINISHED, **fields)

    async def receive_file(self, **fields: Any) -> None:
        assert await self.send(message(uid=UID, wants_copy=True, report_keep_s=DAY_S, **fields)) == [0]

    async def bury_received(self) -> None:
        await self.receive_file()
        await self.site.local.reports.sweep(time.time() + DAY_S + 60)
        assert await self.kept() == 1
        await take_report(self.site, UID)

    def letters(self) -> list[str]:
        return [entry for entry, _ in self.dead.entries()]


@pytest.fixture
def lab(site: Site, tmp_path: Path, store_of_worker: str) -> Iterator[Keeper]:
    with Redis.from_url(store_of_worker) as blocking:
        yield Keeper(site, tmp_path, blocking)


async def test_a_groups_file_and_the_raised_format_last_until_its_last_member_has_finished(lab: Keeper) -> None:
    uid = await lab.send_file(dst=[7, 8])
    assert await lab.kept() == 1
    await check_format(lab.redis, FORMAT, "Redis", newest=FILES_FORMAT)
    with pytest.raises(DataUnfit, match=r"release 0\.11\.0"):
        await check_format(lab.redis, FORMAT, "Redis", newest=COMPACT_FORMAT)
    await lab.conclude()
    await lab.finish(uid, 8)
    assert await lab.kept() == 1
    await lab.finish(uid)
    assert await lab.kept() == 0
    assert not await lab.sweeper.sweep()
    await check_format(lab.redis, FORMAT, "Redis", newest=COMPACT_FORMAT)
    assert await lab.redis.keys(keys.PREFIX + "file*") == [keys.FILES_USED.encode()]


async def test_a_dead_letter_keeps_its_file_until_it_is_purged(lab: Keeper) -> None:
    for _ in range(600):  # more than one step reads
        await lab.redis.xadd(DEAD, {"raw": "{}"})
    await lab.send_file()
    await lab.conclude(error=(102, "expired"))
    assert await lab.kept() == 1
    lab.dead.purge(lab.letters())
    assert await lab.kept() == 0


@pytest.mark.parametrize("is_accepted", [True, False])
async def test_retries_keep_their_file_on_the_way_through_a_busy_senders_list(lab: Keeper, is_accepted: bool) -> None:
    uid = await lab.send_file(dst=[7, 8])
    for twin in (7, 8):
        await lab.finish(uid, twin, error_code=1)
    lab.dead.retry(LOCAL_REQUESTS, lab.letters())
    assert await lab.kept() == 1
    first = await lab.accept(await lab.redis.rpop(LOCAL_REQUESTS))
    await lab.finish(first)
    assert await lab.kept() == 1
    raw = await lab.redis.rpop(LOCAL_REQUESTS)
    if is_accepted:
        await lab.redis.lpush(LOCAL_REQUESTS, "other work")
        second = await lab.accept(raw)
        assert await lab.kept() == 1
        await lab.finish(second, 8)
    assert await lab.kept() == 0
    assert not await lab.redis.keys(FILE_RETRIES_PREFIX + "*")


@pytest.mark.parametrize("is_scheduled", [False, True])
async def test_a_received_file_stays_until_the_response(lab: Keeper, is_scheduled: bool) -> None:
    await lab.receive_file(not_before_s=int(time.time()) + 600 if is_scheduled else 0)
    assert await lab.kept() == 1
    await lab.site.respond(UID, b"")
    assert await lab.kept() == 0


async def test_a_letter_that_is_retried_at_the_receiver_keeps_its_file_until_it_succeeds(lab: Keeper) -> None:
    await lab.bury_received()
    assert await lab.kept() == 1
    lab.dead.retry("msgbus.x", lab.letters())
    entry = await work(lab.site, "take", 60)
    assert await lab.kept() == 1
    await work(lab.site, "finish", entry, FAILURE)
    lab.dead.retry("msgbus.x", lab.letters())  # before the gateway has read that response
    await lab.site.respond(UID, b"")
    assert await lab.redis.rpop("msgbus.x")
    assert await lab.kept() == 1
    await lab.site.respond(UID, b"")
    assert await lab.kept() == 0


async def test_a_cancelled_handler_keeps_its_file_until_it_ends(lab: Keeper) -> None:
    await lab.receive_file()
    entry = await work(lab.site, "take", 60)
    search = CancelSearch(RetryingStore(lab.site.client), lambda *_: None)
    await search.mark(name_of("7", UID), time.time() + 600, (), 600)
    await search.remove("x", lambda *_: None, lambda: True)
    await lab.site.local.reports.cancelled(f"7 {UID}")
    assert await lab.kept() == 1
    await work(lab.site, "finish", entry, FAILURE)
    await work(lab.site, "take", 60)
    assert await lab.kept() == 0


async def test_a_file_stays_if_its_message_is_stored_during_the_sync(lab: Keeper) -> None:
    async with lab.files.shown(7, [message(uid=UID)], Ack()):
        pass
    lab.during_sync = lab.receive_file
    assert await lab.kept() == 1


async def test_the_sweeper_sleeps_until_there_is_a_file(lab: Keeper, monkeypatch) -> None:
    async def sweep() -> bool:
        results.append(await real())
        return results[-1]

    results, real = [], lab.sweeper.sweep
    monkeypatch.setattr(sweeping, "SWEEP_S", 0)
    lab.sweeper.sweep = sweep
    task = asyncio.create_task(lab.sweeper.run())
    try:
        await until(lambda: results)
        await lab.receive_file()
        await lab.site.respond(UID, b"")
        await until(lambda: True in results and not results[-1] and not any(lab.folder.received.iterdir()))
    finally:
        await end_tasks([task])
    assert results.count(False) <= 3


async def test_a_file_that_a_rollback_brings_back_without_its_message_is_deleted(lab: Keeper) -> None:
    uid = await lab.send_file()
    await lab.conclude()
    await lab.finish(uid)
    fields = await lab.redis.hgetall(FILES)
    await lab.redis.delete(FILES)
    task = asyncio.create_task(lab.sweeper.run())
    try:
        await until(lambda: lab.sweeper._has_news._waiters)
        await lab.redis.hset(FILES, mapping=fields)
        await lab.rollbacks.compare_progress(1)
        await until(lambda: not any(lab.folder.held.iterdir()))
    finally:
        await end_tasks([task])


async def test_a_file_without_a_message_stays_and_is_reported(lab: Keeper) -> None:
    await lab.send_file()
    strays = [lab.folder.out / "a", lab.folder.held / "b", lab.folder.received / "c"]
    for path in strays:
        path.touch()
    assert await lab.kept() == 3
    watch = problems.FileProblems(lab.folder, RetryingStore(lab.site.client))
    await watch.look(time.time())
    assert not list(watch.problems())
    await watch.look(time.time() + problems.OLD_S + 1)
    assert [one.cause.rpartition(": ")[2] for one in watch.problems()] == ["1 ('out/a')", "2 ('held/b', 'in/c')"]
    for path in strays:
        path.unlink()
    await watch.look(time.time() + problems.OLD_S + 1)
    assert not list(watch.problems())


async def test_a_file_that_waits_for_room_is_reported(lab: Keeper, monkeypatch) -> None:
    watch = problems.FileProblems(lab.folder, RetryingStore(lab.site.client))
    monkeypatch.setattr(shutil, "disk_usage", lab.disk_usage)
    lab.other_bytes = 900
    assert not list(watch.problems())
    assert await lab.send(message()) == "NO_DISK"
    (problem,) = watch.problems()
    assert (problem.code, problem.remedy.startswith("free 700 bytes")) == ("files_without_room", True)
    lab.other_bytes -= 700
    assert await lab.send(message()) == [0]
    assert await lab.send(message(2)) == "NO_DISK"
    assert next(watch.problems()).remedy.startswith("let the workers")
    monkeypatch.setattr(troubles, "SHOWN_S", 0)
    assert not list(watch.problems())


async def test_a_broken_directory_is_repaired_or_reported(lab: Keeper) -> None:
    watch = problems.FileProblems(lab.folder, RetryingStore(lab.site.client))
    lab.folder.out.rmdir()
    await watch.check()
    assert (lab.folder.out.is_dir(), list(watch.problems())) == (True, [])
    shutil.rmtree(lab.folder.root)  # as if its disk were unmounted
    await watch.check()
    (problem,) = watch.problems()
    assert (problem.code, problem.severity, "No such file" in problem.cause) == ("files_failing", "error", True)
    lab.folder.root.mkdir()
    await watch.check()
    assert not list(watch.problems())


@pytest.mark.parametrize("was_used", [False, True])
async def test_a_directory_that_has_had_files_is_created_only_on_request(lab: Keeper, was_used: bool) -> None:
    if was_used:
        await lab.finish(await lab.send_file())
    await lab.sweeper.sweep()
    shutil.rmtree(lab.folder.root)
    store, restarted = RetryingStore(lab.site.client), folder.Folder(lab.folder.root)
    await prepare_directory(restarted, store)
    watch = problems.FileProblems(restarted, store)
    assert (restarted.root.exists(), len(list(watch.problems()))) == (not was_used, was_used)
    for problem in watch.problems():
        await asyncio.to_thread(subprocess.run, ["sh", "-c", problem.remedy.split("`")[1]], check=True)
    await watch.check()
    assert (restarted.held.is_dir(), list(watch.problems())) == (True, [])


async def test_a_file_is_deleted_when_its_message_ends_however_many_wait(lab: Keeper, monkeypatch) -> None:
    await lab.redis.hset(FILES, mapping={f"9 {number}": f"in/{number}" for number in range(1000)})
    lab.folder.busy.update(lab.folder.received / str(number) for number in range(1000))
    monkeypatch.setattr(sweeping, "SWEEP_COUNT", 1)
    monkeypatch.setattr(lab.site.local, "files", lab.folder)
    uid = await lab.send_file()
    assert await lab.kept() == 1
    await lab.conclude()
    await lab.site.local.pushes(7, [Message(uid=uid, kind=Message.FINISHED)], True)
    assert await lab.kept() == 0


async def test_an_error_of_the_disk_is_reported_while_it_lasts(lab: Keeper, monkeypatch) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    watch = problems.FileProblems(lab.folder, RetryingStore(lab.site.client))
    with monkeypatch.context() as patch:
        patch.setattr(folder, "sync_file", fail)
        assert await lab.send(message()) == "NO_DISK"
        assert [(one.code, "Input/output" in one.cause) for one in watch.problems()] == [("files_failing", True)]
        await watch.check()
        lab.folder.troubles.end("receiving")
        await watch.check()
        assert [one.code for one in watch.problems()] == ["files_failing"]
    await watch.check()
    assert not list(watch.problems())


@pytest.mark.parametrize("remedy", [shutil.move, shutil.copytree, lambda old, _: shutil.rmtree(old)])
async def test_a_gateway_does_not_start_without_the_files_in_its_former_directory(lab: Keeper, remedy) -> None:
    store, new = RetryingStore(lab.site.client), folder.Folder(lab.folder.root / "new")
    await lab.redis.set(FILES_OUT, str(lab.folder.out))
    await check_directory(new, store)
    await lab.send_file()
    await check_directory(lab.folder, store)
    for other, advice in (new, "move the files"), (None, "set `files`"):
        with pytest.raises(folder.UnusableFolder, match=advice):
            await check_directory(other, store)
    remedy(lab.folder.held, new.held)
    await check_directory(new, store)


async def test_a_file_that_has_grown_since_its_acceptance_stays_and_is_reported(lab: Keeper) -> None:
    uid = await lab.send_file()
    (lab.folder.held / uid).write_bytes(b"scan, and its rest")
    await lab.finish(uid)
    assert (await lab.kept(), await lab.redis.exists(FILES, keys.ACCEPTED_SIZES)) == (1, 0)
    watch = problems.FileProblems(lab.folder, RetryingStore(lab.site.client))
    for now_s in time.time(), time.time() + problems.OLD_S + 1:
        await watch.look(now_s)
        assert ["only a part" in one.cause for one in watch.problems()] == [True]


@pytest.mark.parametrize("place", ["list", "lease", "schedule"])
async def test_a_restore_fails_the_requests_whose_files_are_gone(lab: Keeper, place: str) -> None:
    await lab.redis.set(FILES_OUT, str(lab.folder.out))
    await lab.receive_file(not_before_s=int(time.time()) + 600 if place == "schedule" else 0)
    if place == "lease":
        await work(lab.site, "take", 60)
    (path,) = lab.folder.received.iterdir()
    assert await lab.send(message(2)) == [0]
    await lab.send_file()
    assert "1 in held/ and 2 in in/" in left_out(lab.blocking)[0]
    assert not fail_without_files(lab.blocking)
    path.unlink()
    (warning,) = fail_without_files(lab.blocking)
    assert "therefore failed: 1." in warning
    response = parse_response(await lab.redis.rpop(LOCAL_REPLIES))
    assert (response.uid, response.destination.twin, response.error[0]) == (UID, 7, 502)
    assert json.loads(await work(lab.site, "take", 60))["ref"] == "u2"
    assert not await lab.redis.exists("msgbus.x", LATER)


async def test_a_letter_whose_file_a_restore_has_lost_cannot_be_retried(lab: Keeper) -> None:
    await lab.redis.set(FILES_OUT, str(lab.folder.out))
    await lab.bury_received()
    ((entry, fields),) = lab.dead.entries()
    letter = Letter(entry, 0, "unfinished", "", fields[b"raw"], UID, "msgbus.x")
    assert not lab.dead.lacks_file(letter)
    Path(letter.file).unlink()
    fail_without_files(lab.blocking)
    assert lab.dead.lacks_file(letter)

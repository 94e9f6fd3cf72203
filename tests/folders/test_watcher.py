"""The watcher on a real folder and a real Redis. The test is the gateway, so that it can reject any file."""

import asyncio
import base64
import json
import os
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from rmb_peer.commands import status, watch
from rmb_peer.folders import reporter, spool, watcher
from rmb_peer.folders.settling import Settling, Version
from rmb_peer.queues import keys
from rmb_peer.queues.codec.messages import local_error
from rmb_peer.runtime.files import writers
from rmb_peer.runtime.logs import _JsonFormatter
from rmb_peer.sdk import files
from tests.sdk.conftest import redis as redis
from tests.sdk.conftest import redis_url as redis_url
from tests.support.processes import run_here
from tests.support.waiting import until


class Lab:
    """`answer` returns the error code for a request's name, or 0."""

    def __init__(self, root, redis, url):
        self.folder, self.out, self.redis, self.url = root / "scans", root / "out", redis, url
        self.accepted, self.keys, self.counts, self.answer = [], [], [], lambda _: 0

    def write(self, name, content=b"page"):
        (path := self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
        return path

    def left(self):
        found = (one for one in self.folder.rglob("*") if not one.is_dir() and one.name != ".lock")
        return sorted(str(one.relative_to(self.folder)) for one in found)

    def server(self, *flags):
        words = [str(self.folder), "lisbon", "scan", "--settle", "0", "--redis", self.url, *(flags or ["--delete"])]
        server = watch.WatchServer(watch.parse_arguments(words))
        server.watcher.start()
        return server

    async def once(self, *flags):
        with closing((server := self.server(*flags)).watcher):
            async with server.client:
                await server.watcher.run_once(await server.watcher.present(), self.counts.append)
        return server.watcher.report()

    async def problems(self):
        shown = json.loads(str((await run_here(status.main, "--json", "--redis", self.url)).out, "utf-8"))
        return [one["code"] for one in shown["problems"] if one["code"].startswith("folder")]

    async def be_gateway(self):
        while True:
            if not (popped := await self.redis.brpop([keys.LOCAL_REQUESTS], 1)):
                continue
            request = json.loads(popped[1])
            name = json.loads(base64.b64decode(request["dat"]))["name"]
            self.keys.append(request["key"])
            if code := self.answer(name):
                await self.redis.lpush(request["ret"], local_error(request["ref"], code, "no"))
                continue
            self.accepted.append((name, (self.out / request["file"]).read_bytes()))
            receipt = {"ver": 1, "ref": request["ref"], "src": "", "dat": "", "now": 0, "err": None}
            await self.redis.lpush(request["ret"], json.dumps(receipt | {"receipt": "accepted", "uid": "u"}))


@pytest.fixture
async def lab(tmp_path, redis, redis_url, monkeypatch):
    for name in ("LOOK_S", "PAUSE_S_MIN", "PAUSE_S_MAX"):
        monkeypatch.setattr(watcher, name, 0.01)
    monkeypatch.setattr(reporter, "LOOK_S", 0.01)
    lab = Lab(tmp_path, redis, redis_url)
    lab.folder.mkdir()
    lab.out.mkdir()
    await redis.set(keys.FILES_OUT, str(lab.out))
    await redis.hset(keys.STATUS, "twin", 7)
    gateway = asyncio.create_task(lab.be_gateway())
    yield lab
    gateway.cancel()
    await asyncio.wait([gateway])


def test_a_file_settles_again_after_each_change_and_an_empty_one_takes_longer():
    settling, first, empty = Settling(30), Version(1, 5, 1, 1), Version(2, 0, 1, 1)
    settling.update({"a": first, "b": empty}, 0)
    assert (settling.finished(29), settling.finished(30)) == ([], [("a", first)])
    settling.update({"a": first._replace(changed_ns=2), "b": empty}, 290)
    assert (settling.finished(299), settling.finished(300)) == ([], [("b", empty)])


async def test_only_finished_files_go_the_oldest_first_and_never_from_the_target(lab):
    stay = [".hidden", "Thumbs.db", "a.log", "b.PART", "site/me.mnemonic", "~$c.docx"]
    for name in (*stay, "sent/earlier"):
        lab.write(name)
    for age, name in enumerate(("new", "2027/old")):
        os.utime(lab.write(name), (9 - age, 9 - age))
    (lab.folder / "link").symlink_to(lab.folder / "a.log")
    with lab.write("open").open("ab") as file:
        scanner = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=file)
    with scanner:
        report = await lab.once("--move-to", str(lab.folder / "sent"), "--ignore", "*.log")
    assert [name for name, _ in lab.accepted] == ["2027/old", "new"] and sum(lab.counts) == 2
    assert lab.left() == sorted([*stay, "link", "open", "sent/2027/old", "sent/earlier", "sent/new"])
    assert (report.waiting, report.ignored, "key of a site" in report.failure) == (1, 6, True)


async def test_a_rejected_file_is_back_in_its_folder_at_the_end(lab):
    lab.write("sub/a")
    lab.answer = lambda _: 404
    assert ((await lab.once()).failure != "", lab.left()) == (True, ["sub/a"])


async def test_the_rest_of_a_file_whose_writer_cannot_be_seen_is_sent_too(lab, monkeypatch):
    for module in (writers, spool, files):
        monkeypatch.setattr(module, "has_writer", lambda _: None)
    with lab.write("sub/a").open("ab", buffering=0) as scanner:
        await lab.once()
        await lab.once()
        scanner.write(b" and more")
    monkeypatch.setattr(spool, "LINGER_S", -1)
    await lab.once()
    await lab.once()
    assert (lab.accepted, lab.left()) == ([("sub/a", b"page"), ("sub/a", b"page and more")], [])


async def test_a_name_that_is_not_utf8_is_logged(lab, caplog):
    lab.write("lat\udce9in")
    assert "not UTF-8" in (await lab.once()).failure
    assert [json.loads(_JsonFormatter().format(one))["name"][:3] for one in caplog.records] == ["lat"]


async def test_a_restart_sends_the_same_key_and_spares_a_new_file_with_that_name(lab, monkeypatch):
    monkeypatch.setattr(watcher.Watcher, "_put_back", lambda _: None)  # as if it were killed
    lab.write("a", b"first")
    lab.answer = lambda _: 429
    assert (await lab.once()).waiting == 1
    lab.write("a", b"second")
    lab.answer = lambda _: 0
    assert (await lab.once()).waiting == 0
    assert (lab.accepted, lab.left()) == ([("a", b"first"), ("a", b"second")], [])
    assert lab.keys[0] == lab.keys[1] != lab.keys[2] and lab.keys[0].startswith("a ")


async def test_a_file_that_grows_until_its_receipt_is_sent_again(lab):
    def grow(_):
        if not lab.accepted:
            next(lab.folder.rglob("a")).write_bytes(b"page and more")
        return 0

    lab.write("a")
    lab.answer = grow
    await lab.once()
    await lab.once()
    assert ([content for _, content in lab.accepted], len(set(lab.keys))) == ([b"page", b"page and more"], 2)


async def test_a_second_watcher_is_excluded(lab):
    with closing(lab.server().watcher), pytest.raises(BlockingIOError):
        lab.server()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["back\\slash", "huge"])
async def test_a_file_that_cannot_go_stays_and_is_reported(lab, name):
    lab.write(name)
    lab.write("other")
    lab.answer = lambda sent: 507 * (sent == "huge")
    with closing((server := lab.server()).watcher):
        running = asyncio.create_task(server.run())
        await until(lab.problems, equals=["folder_failing"])
        await until(lab.left, equals=[name])
        lab.answer = lambda _: 0
        await until(lambda: not Path(lab.folder, name).exists() or (lab.folder / name).rename(lab.folder / "better"))
        await until(lab.problems, equals=[])
        await until(lambda: len(lab.accepted), equals=2)
        server.stop()
        await running
    assert not await lab.redis.exists(keys.FOLDERS)


@pytest.mark.slow
async def test_files_wait_for_a_full_gateway_with_the_same_key(lab, monkeypatch):
    monkeypatch.setattr(watcher, "STALLED_S", 0)
    lab.write("a")
    lab.answer = lambda _: 429
    with closing((server := lab.server()).watcher):
        running = asyncio.create_task(server.run())
        await until(lambda: len(lab.keys) > 2)
        await until(lab.problems, equals=["folder_waiting"])
        lab.answer = lambda _: 0
        await until(lab.problems, equals=[])
        server.stop()
        await running
    assert (lab.accepted, len(set(lab.keys)), lab.left(), list(lab.out.iterdir())[1:]) == ([("a", b"page")], 1, [], [])

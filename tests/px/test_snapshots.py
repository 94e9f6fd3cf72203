"""History that is dropped, and disks that are damaged, full or failing, under members that run."""

import asyncio
import errno
import os
import shutil
import time
from types import SimpleNamespace

import pytest

from rmb_peer.px import node
from rmb_peer.px.commands.backup import check_folder
from rmb_peer.px.core import acceptor
from rmb_peer.px.core.rejoin import GRACE_BEATS
from rmb_peer.px.node import Node, NodeError
from rmb_peer.px.storage import history, origin, sync
from rmb_peer.px.storage.reader import JournalError
from tests.px.test_writer import flip
from tests.support.waiting import until

KEEP_BYTES = 1 << 16


@pytest.fixture(autouse=True)
def little_memory(monkeypatch) -> None:
    monkeypatch.setattr(acceptor, "KEPT_SLOTS", 2)
    monkeypatch.setattr(history, "RECENT_BYTES", 1)
    monkeypatch.setattr(sync, "TRUNCATE_S", 0.05)
    monkeypatch.setattr(node, "TICK_S", 0.25)


async def drop_the_beginning(members, names: str) -> None:
    while any(
        (members.settings(name).data / "00000002.px").exists()
        or members[name].status()["number"] < 40
        or (members.settings(name).data / "00000001.px").exists()
        for name in names
    ):
        await members.fill(names[0], 10)


@pytest.mark.release
@pytest.mark.parametrize("carrier", ["tcp", "quic"])
async def test_who_was_away_too_long_gets_a_snapshot(members, carrier: str) -> None:
    """With the application's state and the table of clients; its readers get a gap, and then everything."""
    members.make("abc", keep_bytes=KEEP_BYTES, carrier=carrier)
    members.start("abc")
    await members.vote("abc")
    await members.stop("c")
    once = {"id": "x", "seq": 1, "data": "once"}
    assert await members.ask("a", **once) == [{"seq": 1, "number": 1}]
    await drop_the_beginning(members, "ab")
    members.edit("c", lambda content: content["log"].pop("keep_bytes"))
    for _ in range(2):  # from the others, then from its own disk
        members.start("c")
        last = await members["c"].read()
        assert members.words["c"].words == members.words["a"].words
        assert members.words["c"].loads
        assert await members.ask("c", **once) == [{"seq": 1, "number": 1}]
        [gap] = await members.ask("c", follow=1)
        assert gap["gap"][0] == 1
        assert [line["number"] for line in await members.ask("c", 3, follow=last - 2)] == [last - 2, last - 1, last]
        await members.stop("c")


@pytest.mark.slow
async def test_a_reader_goes_from_the_journal_to_what_comes_later(members, monkeypatch) -> None:
    """Across snapshots that are made while it reads, without a gap."""
    monkeypatch.setattr(sync, "SEGMENT_BYTES", 20_000)
    members.make("a")
    members.start("a")
    await members.fill("a", 30)
    lines, _ = await asyncio.gather(members.ask("a", 59, follow=2), members.fill("a", 30))
    assert [line["number"] for line in lines] == list(range(2, 61))


async def test_history_goes_by_age(members, monkeypatch) -> None:
    """Also when nothing is written; but not because the wall clock is far from a file's date."""
    monkeypatch.setattr(sync, "SEGMENT_BYTES", 20_000)
    members.make("a")
    members.start("a")
    await members.fill("a", 5)
    first = members.settings("a").data / "00000001.px"
    await until(first.with_name("00000002.snapshot").exists)
    os.utime(first, (0, 0))
    looks, ahead_s = [], 0
    monkeypatch.setattr(sync, "time", SimpleNamespace(monotonic=lambda: looks.append(0) or time.monotonic() + ahead_s))
    await until(lambda: len(looks) > 20)
    assert first.exists()
    ahead_s = 2 * members.settings("a").keep_s + 1
    await until(lambda: not first.exists())


@pytest.mark.release
async def test_a_copied_directory_waits_for_every_voter(members) -> None:
    """Also across a restart. The number that only it and one other member had is not given again."""
    members.make("abc")
    members.start("abc")
    await members.vote("abc")
    await members.stop("bc")
    data = members.settings("b").data
    shutil.copytree(data, data.with_name("copy"))
    members.start("b")
    assert await members["a"].submit(b"kept") == 1
    await members.stop("ab")
    shutil.rmtree(data)
    data.with_name("copy").rename(data)
    Node(members.settings("b"), members.words["b"])._journal.close()
    members.start("bc")
    another = asyncio.ensure_future(members["b"].submit(b"another"))
    await until(lambda: members["b"]._member.replica.election.round > 2 * GRACE_BEATS)
    await until(lambda: "earlier copy: start a." in str(members["b"].status()["warnings"]))
    assert not members["c"].status()["majority"]
    members.start("a")
    assert await another == 2
    await until(lambda: not origin.is_suspect(data))


@pytest.mark.release
async def test_a_damaged_journal_votes_under_a_new_identity(members) -> None:
    """What is whole stays, and the rest comes from the others."""
    members.make("abc")
    members.start("abc")
    await members.fill("c", 10)
    await members.stop("c")
    flip(members.settings("c").data / "00000001.px", 45_000)
    members.start("c")
    assert not members["c"].status()["votes"]
    assert 0 < len(members.words["c"].words) < 10
    await members.vote("abc")
    assert [line["number"] for line in await members.ask("c", 10, follow=1)] == list(range(1, 11))
    await members.stop("c")
    assert check_folder(members.settings("c").data)[:2] == (1, 10)


@pytest.mark.slow
async def test_a_full_disk_gives_the_lead_away_and_comes_back(members, monkeypatch) -> None:
    """Meanwhile its readers are served."""
    members.make("abc")
    members.start("abc")
    await members["a"].submit(b"one")
    full, usage = members["a"].status()["leader"] or "a", shutil.disk_usage
    await members[full].read()
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "disk_usage", lambda path: usage(path)._replace(free=0 if path.stem == full else 1 << 40))
        await until(lambda: members[full].status()["disk_full"])
        assert await members["b" if full == "a" else "a"].submit(b"two") == 2
        assert (await members.ask(full, follow=1))[0]["data"] == "one"
        assert members.words[full].words == ["one"]
    assert await members[full].read() == 2


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC])
async def test_a_sync_that_fails_ends_the_member(members, monkeypatch, code: int) -> None:
    """It is never tried again, and nothing is confirmed."""
    members.make("a")
    members.start("a")
    await members["a"].submit(b"one")

    def fail_once(_: int) -> None:
        monkeypatch.setattr(os, "fdatasync", os.fsync)
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "fdatasync", fail_once)
    second = asyncio.ensure_future(members["a"].submit(b"two"))
    with pytest.raises(JournalError, match="the disk has failed"):
        await members.tasks["a"]
    assert second.cancel()
    members.start("a")
    assert await members["a"].read() in (1, 2)


@pytest.mark.slow
async def test_a_member_that_differs_from_the_others_stops(members) -> None:
    """And names the number; the others go on."""
    members.make("abc")
    members.start("abc")
    await members.vote("abc")
    members.nodes.pop("c")._member.replica.state.digest = b"a fault of memory"
    await members["a"].submit(b"one")
    with pytest.raises(NodeError, match="differs from the others up to number 1"):
        await members.tasks["c"]
    assert await members["a"].submit(b"two") == 2


async def test_a_folder_belongs_to_its_application(members) -> None:
    """A snapshot of the plain command would lack its state."""
    members.make("a")
    members.start("a")
    await members.stop("a")
    with pytest.raises(JournalError, match="written by words/1"):
        Node(members.settings("a"))

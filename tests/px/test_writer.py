"""What a start finds on the disk: whole, cut off by a crash, or changed."""

import errno
import json
import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from rmb_peer.px import catch_up
from rmb_peer.px.catch_up import Cursor
from rmb_peer.px.codec import decode_message, encode_message
from rmb_peer.px.commands import backup
from rmb_peer.px.core.ballot import Ballot
from rmb_peer.px.core.entries import Batch, Configuration, Nothing, Submission
from rmb_peer.px.core.events import Checkpoint, Marked, Promised, Stored
from rmb_peer.px.core.messages import Chosen
from rmb_peer.px.recovery import Recovery, keep_what_is_whole
from rmb_peer.px.storage import blocks
from rmb_peer.px.storage.history import Missing, onlooker, replay
from rmb_peer.px.storage.reader import BEGINNING, Archive, Damaged, JournalError
from rmb_peer.px.storage.verify import check
from rmb_peer.px.storage.writer import Journal

BALLOT = Ballot(3, "a#1")


def batch(slot: int) -> Batch:
    return Batch((Submission(b"client", slot - 2, (b"text %d" % slot,), "a#1"),), 1_760_000_000_000 + slot)


def filled(folder, slots: int = 20):
    """A journal with one write for each slot. Returns what was written."""
    journal = Journal(folder, "a")
    assert list(journal.read()) == []
    written = []
    for slot in range(1, slots + 1):
        entry = {1: Configuration(("a#1", "b#1")), 2: Nothing()}.get(slot, batch(slot))
        records = [Promised(BALLOT), Stored(slot, BALLOT, entry), Marked(slot)]
        journal.append(records)
        written.append(records)
    journal.close()
    return written


def flat(written):
    return [record for records in written for record in records]


def reopened(folder):
    journal = Journal(folder, "a")
    try:
        return list(journal.read())
    finally:
        journal.close()


def compacted(folder, done=lambda slot: None) -> None:
    """Slots 1 to 35 with the messages 1 to 33, a snapshot after every tenth slot, and always one more slot open."""
    member = onlooker()
    acceptor = member.replica.acceptor
    with closing(Journal(folder, "a")) as journal:
        list(journal.read())
        journal.identify(journal.identity._replace(cluster="ab"))
        for slot in range(1, 37):
            entry = {1: Configuration(("a#1", "b#1")), 2: Nothing()}.get(slot) or batch(slot)
            journal.append(records := [Stored(slot, BALLOT, entry), Marked(slot - 1)])
            done(slot)
            list(member.restore(records))
            if acceptor.mark in (10, 20, 30):
                checkpoint = Checkpoint(member.replica.state.snapshot(acceptor.mark), BALLOT, acceptor.open())
                journal.write_snapshot(journal.begin_segment(checkpoint), checkpoint)


def restarted(folder):
    member = onlooker()
    list(member.restore(reopened(folder)))
    return member.replica


def flip(path, offset: int) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)


def numbers(folder, first: int) -> list:
    return [news if type(news) is Missing else news.first for news in replay(Archive(folder), first)]


def test_everything_comes_back(tmp_path) -> None:
    """In its order."""
    written = filled(tmp_path)
    assert reopened(tmp_path) == flat(written)


def test_a_start_reads_from_the_last_snapshot(tmp_path) -> None:
    """And comes to the same as from an earlier one, when the last is damaged or was never written."""
    compacted(tmp_path)
    whole = restarted(tmp_path)
    assert (reopened(tmp_path)[0].snapshot.slot, whole.state.number) == (30, 33)
    flip(tmp_path / "00000004.snapshot", -30)
    with pytest.raises(Damaged, match=r"00000004\.snapshot is corrupt"):
        check(tmp_path)
    (tmp_path / "00000003.snapshot").unlink()
    again = restarted(tmp_path)
    assert reopened(tmp_path)[0].snapshot.slot == 10
    assert (again.state.snapshot(35), again.acceptor.open()) == (whole.state.snapshot(35), whole.acceptor.open())


@pytest.mark.release
def test_power_loss_before_each_sync(tmp_path, monkeypatch) -> None:
    """With the end of the write that is being synced lost or zeroed: every vote that was reported durable is there."""
    folder, images, durable = tmp_path / "data", [], [0]
    synced = {}

    def lose_power(file: int) -> None:
        stat = os.fstat(file)
        new = {path.name: path.read_bytes() for path in folder.iterdir() if os.path.samestat(path.stat(), stat)}
        for keeps_length in (False, True):
            images.append((shutil.copytree(folder, tmp_path / str(len(images))), durable[-1]))
            for name, old in synced.items():
                if name.endswith(".px"):
                    (images[-1][0] / name).write_bytes(old)
            for name, data in new.items():
                if (written := data.rstrip(b"\0")) != synced.get(name, b"").rstrip(b"\0"):
                    (images[-1][0] / name).write_bytes(written[:-20].ljust(len(data) * keeps_length, b"\0"))
        synced.update(new)

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", lose_power)
        patch.setattr(os, "fdatasync", lose_power)
        compacted(folder, durable.append)
    assert len(images) > 90
    for image, slot in images:
        acceptor = restarted(image).acceptor
        assert {path.name for path in image.glob(".*")} <= {".gitignore"}, "temporary files were left behind"
        assert [report.slot for report in acceptor.open()] == [slot][:slot]
        assert acceptor.promised == BALLOT or not slot


def test_history_that_is_gone_is_a_gap(tmp_path) -> None:
    """Dropped or damaged; a start needs neither."""
    compacted(tmp_path)
    assert numbers(tmp_path, 5) == list(range(5, 34))
    with closing(Journal(tmp_path)) as journal:
        journal.truncate(lambda number, *_: number <= 8)
    assert str(check(tmp_path)).startswith("33 messages (history from 9 on)")
    flip(tmp_path / "00000003.px", 30)
    assert numbers(tmp_path, 5) == [Missing(5, 8), *range(9, 19), Missing(19, 28), *range(29, 34)]
    with pytest.raises(Damaged, match=r"00000003\.px is corrupt at byte 0"):
        check(tmp_path)
    with closing(Journal(tmp_path)) as journal:
        journal.truncate(lambda *_: True)
    assert sorted(path.name for path in tmp_path.glob("0*")) == ["00000004.px", "00000004.snapshot"]
    assert restarted(tmp_path).state.number == 33


def test_a_journal_of_format_1_opens_whole(tmp_path) -> None:
    """With the fingerprint that it had; the second of its three messages is empty."""
    vector = json.loads((Path(__file__).parents[1] / "vectors" / "px_journal_1.json").read_text())
    for name, content in vector["files"].items():
        (tmp_path / name).write_bytes(bytes.fromhex(content))
    assert restarted(tmp_path).state.number == 3
    assert str(check(tmp_path)) == vector["content"]


def test_a_missing_segment_is_damage(tmp_path) -> None:
    """Else the member would vote as if it had accepted nothing."""
    filled(tmp_path)
    (tmp_path / "00000001.px").unlink()
    with pytest.raises(Damaged, match="is missing"):
        reopened(tmp_path)


def test_a_recovery_keeps_what_was_open(tmp_path) -> None:
    """Another member may have confirmed it."""
    compacted(tmp_path)
    with closing(Journal(tmp_path)) as journal:
        recovery = Recovery(journal)
        assert (recovery.agreed, recovery.last, recovery.others) == (33, 34, ["b"])
        cluster = recovery.carry_out("a", ["b"])
    replica = restarted(tmp_path)
    assert (replica.state.number, replica.state.eras[-1], replica.acceptor.open()) == (34, (cluster, 33), ())


def test_every_cut_leaves_whole_writes(tmp_path) -> None:
    """Power loss at any byte of the last write: what was synced before is there, and writing goes on."""
    written = filled(tmp_path, 3)
    [segment] = tmp_path.glob("*.px")
    whole = segment.read_bytes()
    begin = whole.rindex(b"px1\n")
    for length in range(begin, len(whole)):
        segment.write_bytes(whole[:length])
        assert reopened(tmp_path) == flat(written[:2])
    journal = Journal(tmp_path, "a")
    list(journal.read())
    journal.append(written[2])
    journal.close()
    assert segment.read_bytes() == whole


def test_a_changed_byte_is_no_crash(tmp_path) -> None:
    """Whatever it hits: what was written behind it proves that it was whole once."""
    filled(tmp_path, 4)
    [segment] = tmp_path.glob("*.px")
    whole = segment.read_bytes()
    for offset in range(0, whole.rindex(b"px1\n"), 7):
        segment.write_bytes(whole[:offset] + bytes([whole[offset] ^ 1]) + whole[offset + 1 :])
        with pytest.raises(Damaged, match="is corrupt at byte"):
            reopened(tmp_path)


def test_old_entries_are_found_in_the_middle(tmp_path, monkeypatch) -> None:
    """For a member that lags, while the journal is open."""
    monkeypatch.setattr(catch_up, "CHOSEN_BYTES_MAX", 1000)
    compacted(tmp_path)
    with closing(Journal(tmp_path)) as journal:
        cursor = Cursor(journal.archive)
        for first, last in [(3, 5), (6, 8), (9, 10), (11, 13), (11, 13), (34, 35)]:
            _, answer = decode_message(encode_message(cursor.answer(first)))
            assert answer == Chosen(first, tuple(map(batch, range(first, last + 1))))
        assert cursor.answer(36) is None, "accepted, and not chosen"
        journal.truncate(lambda number, *_: number <= 18)
        assert cursor.answer(3).slot == 20


def test_room_at_the_end_is_no_damage(tmp_path) -> None:
    """Not after a kill, and not for a reader that has seen zeros where blocks are by now."""
    written = flat(filled(tmp_path / "a", 3))
    with closing(Journal(tmp_path / "a")) as journal:
        list(journal.read())
        journal.append([Marked(3)])
        [segment] = journal.folder.glob("*.px")
        size = segment.stat().st_size
        assert reopened(shutil.copytree(journal.folder, tmp_path / "killed")) == [*written, Marked(3)]
        reader = journal.archive.records(BEGINNING)
        first = next(reader)
        for _ in range(300):
            journal.append([Marked(3)])
        assert segment.stat().st_size == size
        assert [first, *reader][: len(written)] == written
    assert segment.stat().st_size == journal.segment_bytes < size


def test_room_at_the_end_is_no_history(tmp_path) -> None:
    """It does not count towards `keep_bytes`."""
    compacted(tmp_path)
    with closing(Journal(tmp_path)) as journal:
        list(journal.read())
        journal.append([])
        journal.truncate(lambda _, staying_bytes: staying_bytes >= 1 << 16)
    assert numbers(tmp_path, 1) == list(range(1, 34))


def test_a_backup_is_whole_when_the_writer_overtakes_it(tmp_path, monkeypatch) -> None:
    """After each piece of the copy, more than a piece is written."""
    filled(tmp_path / "a", 3)
    with closing(Journal(tmp_path / "a")) as journal:
        list(journal.read())
        journal.identify(journal.identity._replace(cluster="ab"))
        journal.append([Marked(3)])
        copy = backup._copy

        def write(_) -> None:
            for _ in range(30):
                journal.append([Marked(3)] * 200)

        monkeypatch.setattr(backup, "COPY_BYTES", 40_000)
        monkeypatch.setattr(backup, "_copy", lambda source, target, size, _: copy(source, target, size, write))
        assert backup.back_up(journal.folder, tmp_path / "backup", 1).last == 1


def test_a_full_disk_loses_nothing(tmp_path, monkeypatch) -> None:
    """A write without room leaves no trace, and can be tried again."""
    journal = Journal(tmp_path, "a")
    list(journal.read())
    write = os.write

    def half(file: int, data) -> int:
        write(file, bytes(data[:5]))
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "write", half)
    with pytest.raises(OSError, match="No space"):
        journal.append([Marked(1)])
    monkeypatch.setattr(os, "write", write)
    journal.append([Marked(2)])
    journal.close()
    assert reopened(tmp_path) == [Marked(2)]


def test_a_folder_has_one_owner(tmp_path) -> None:
    """One process, and one member."""
    first = Journal(tmp_path, "a")
    with pytest.raises(JournalError, match="in use by another px"):
        Journal(tmp_path, "a")
    first.close()
    with pytest.raises(JournalError, match="belongs to the member 'a'"):
        Journal(tmp_path, "b")
    again = Journal(tmp_path, "a")
    assert again.identity == first.identity
    again.close()


def logged(caplog) -> list[dict]:
    return [record.fields for record in caplog.records]


@pytest.mark.parametrize("room", [b"", bytes(4096)], ids=["closed", "preallocated"])
def test_an_unreadable_end_is_kept_and_reported(tmp_path, caplog, room) -> None:
    """A bad last sector looks like a torn write, but can hold confirmed messages."""
    filled(tmp_path)
    path = tmp_path / "00000001.px"
    path.write_bytes(original := path.read_bytes()[:-200] + b"?" * 200 + room)
    reopened(tmp_path)
    (kept,) = tmp_path.glob("*.damaged")
    assert path.read_bytes() + kept.read_bytes() == original
    assert logged(caplog) == [{"file": str(path), "from_byte": path.stat().st_size, "kept_in": str(kept)}]


def test_preallocated_space_is_neither_kept_nor_reported(tmp_path, caplog) -> None:
    filled(tmp_path)
    with (tmp_path / "00000001.px").open("ab") as file:
        file.write(bytes(4096))
    reopened(tmp_path)
    assert (list(tmp_path.glob("*.damaged")), logged(caplog)) == ([], [])


def test_a_repair_syncs_the_original_first_and_says_what_it_drops(tmp_path, caplog, monkeypatch) -> None:
    filled(tmp_path)
    path, kept = tmp_path / "00000001.px", tmp_path / "00000001.px.damaged"
    flip(path, 1000)
    original, member, at_sync = path.read_bytes(), onlooker(), {}
    monkeypatch.setattr(blocks, "sync_file", lambda file: at_sync.update({os.fstat(file).st_ino: path.stat()}))
    with closing(Journal(tmp_path, "a")) as journal:
        with pytest.raises(Damaged):
            list(member.restore(journal.read()))
        keep_what_is_whole(journal, member, None)
    assert kept.read_bytes() == original
    assert [at_sync[one.stat().st_ino].st_size for one in (kept, tmp_path)] == [len(original)] * 2
    assert logged(caplog) == [{"after_message": member.replica.state.number, "kept_in": str(kept)}]

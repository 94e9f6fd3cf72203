"""The file of a backup: complete and right, or refused; an older one stays until the new one is."""

import random
from dataclasses import replace
from pathlib import Path

import pytest

from rmb_peer.store.archive import BackupBad, Entry, Header, check_archive, entries_of, new_archive

HEADER = Header("relay", 1, "0.1.0", "2026-01-01T00:00:00+00:00", "Valkey 9.0.0")
ENTRIES = [Entry(b"a", b"one"), Entry(b"\x00\xff", b"", 1_800_000_000_000), Entry(b"", bytes(range(256)) * 40)]


def write(path: Path) -> None:
    with new_archive(path, HEADER) as archive:
        for entry in ENTRIES:
            archive.add(entry)


def test_everything_comes_back(tmp_path: Path) -> None:
    """Keys, values and expiries of any bytes; nobody else may read the file."""
    write(tmp_path / "x")
    assert check_archive(tmp_path / "x") == (HEADER, 3)
    assert list(entries_of(tmp_path / "x")) == ENTRIES
    assert (tmp_path / "x").stat().st_mode & 0o777 == 0o600
    assert [path.name for path in tmp_path.iterdir()] == ["x"]


@pytest.mark.slow
def test_damage_is_noticed(tmp_path: Path) -> None:
    """A file that ends early, wherever, and one with a flipped bit, wherever."""
    write(tmp_path / "x")
    whole = (tmp_path / "x").read_bytes()
    dice = random.Random(7)
    damaged = [whole[: dice.randrange(len(whole))] for _ in range(100)]
    for _ in range(300):
        place = dice.randrange(len(whole))
        damaged.append(whole[:place] + bytes([whole[place] ^ 1 << dice.randrange(8)]) + whole[place + 1 :])
    for content in [b"", b"{}\n", b"[]\n", b'{"rmb-backup": 1}\n', *damaged]:
        (tmp_path / "y").write_bytes(content)
        with pytest.raises(BackupBad):
            check_archive(tmp_path / "y")


def test_an_older_backup_stays_when_a_new_one_fails(tmp_path: Path) -> None:
    """And nothing is left beside it."""
    write(tmp_path / "x")
    before = (tmp_path / "x").read_bytes()
    with pytest.raises(RuntimeError), new_archive(tmp_path / "x", HEADER) as archive:
        archive.add(ENTRIES[0])
        raise RuntimeError
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [before]


def test_a_file_of_a_later_form_names_its_release(tmp_path: Path) -> None:
    """So that its owner knows what to install."""
    (tmp_path / "x").write_bytes(b'{"rmb-backup": 3, "release": "3.1.0"}\n')
    with pytest.raises(BackupBad, match=r"release 3\.1\.0"):
        check_archive(tmp_path / "x")


@pytest.mark.parametrize("change", [{"release": 1}, {"format": "1"}, {"format": True}, {"of": "\x1b[2J"}])
def test_header_fields_are_checked(change, tmp_path):
    with pytest.raises(BackupBad, match="first line") as error, new_archive(tmp_path / "x", replace(HEADER, **change)):
        pass
    assert str(error.value).isprintable()


@pytest.mark.parametrize("line", [b"[" * 4000, b'{"rmb-backup": 3, "release": "\\u001b[2J"}'], ids=["deep", "escape"])
def test_a_hostile_first_line(line, tmp_path):
    (tmp_path / "x").write_bytes(line + b"\n")
    with pytest.raises(BackupBad) as error:
        check_archive(tmp_path / "x")
    assert str(error.value).isprintable()

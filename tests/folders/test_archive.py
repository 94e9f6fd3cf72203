"""Files are stored below their directory, whole, and never over another one."""

import errno
import os
from random import Random

import pytest

from rmb_peer.folders import archive
from rmb_peer.folders.archive import Archive, NameUnusable
from rmb_peer.folders.names import fault_of, with_mark


@pytest.fixture(params=["hard links", "none"])
def put(tmp_path, monkeypatch, request):
    def store(name, content, **options):
        (source := tmp_path / "source").unlink(missing_ok=True)
        source.write_bytes(content)
        return Archive(tmp_path / "inbox").put(source, name, 1_000_000.5, **options)

    def link(*_, **__):
        raise OSError(errno.EPERM, "no links")

    (tmp_path / "inbox").mkdir()
    Archive(tmp_path / "inbox").tidy()
    if request.param == "none":
        monkeypatch.setattr(os, "link", link)
    return store


def contents(root):
    return {str(one.relative_to(root)): one.read_bytes() for one in root.rglob("*") if one.is_file()}


@pytest.mark.parametrize("may_link", [False, True])
def test_a_repeat_finds_its_file_and_another_gets_a_second_name(put, tmp_path, may_link):
    names = [put("shop/a.pdf", content, may_link=may_link) for content in (b"1", b"2", b"1", b"2")]
    assert names[:2] == names[2:] == ["shop/a.pdf", "shop/a.813e9b72.pdf"]
    assert contents(tmp_path / "inbox") == {names[0]: b"1", names[1]: b"2"}


@pytest.mark.parametrize("name", ["-rf", "a b/Übung 1.pdf", "報告.pdf", "u\u0308", "x" * 255, "100%;$(a)*"])
def test_a_name_arrives_as_it_is(put, tmp_path, name):
    assert (fault_of(name), put(name, b"1")) == (None, name)
    assert (tmp_path / "inbox" / name).stat().st_mtime == 1_000_000.5
    assert put(name, b"2") != name


def test_no_link_is_followed(put, tmp_path):
    (tmp_path / "inbox/out").symlink_to(tmp_path)
    (tmp_path / "inbox/file").symlink_to(tmp_path / "absent")
    with pytest.raises(NameUnusable):
        put("out/escaped", b"1")
    assert put("file", b"1").startswith("file.")
    assert sorted(one.name for one in tmp_path.iterdir()) == ["inbox", "source"]


def test_a_full_disk_leaves_nothing(put, tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(archive.shutil, "copyfileobj", fail)
    with pytest.raises(OSError, match="full") as raised:
        put("a", b"1")
    assert (type(raised.value), contents(tmp_path / "inbox")) == (OSError, {})


def test_a_missing_directory_is_not_created(tmp_path):
    with pytest.raises(FileNotFoundError):
        Archive(tmp_path / "unmounted").tidy()


def test_nothing_is_stored_below_a_disk_that_has_gone(put, tmp_path):
    (tmp_path / "inbox").rename(tmp_path / "unmounted")
    (tmp_path / "inbox").mkdir()
    with pytest.raises(OSError, match="missing"):
        put("a", b"1")
    assert not list((tmp_path / "inbox").iterdir())


def test_no_accepted_name_leaves_its_directory():
    chance = Random(1)
    for _ in range(3000):
        name = "".join(chance.choices(["/", "..", ".", "a", "é" * 130, "\\", "\0", "\n", "\udcff", " "], k=4))
        if fault_of(name) is None:
            assert os.path.normpath(f"/in/{name}") == f"/in/{name}"
            assert fault_of(with_mark(name.rpartition("/")[2], "0" * 32)) is None

"""Output files: complete or absent, never over another kind, and usable by the directory's owner."""

import os
from pathlib import Path

import pytest

from rmb_peer.runtime.files.output_files import WrongFile, check_output, ownership_advice, replacing

USER = 65534
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can change owners")


def is_ours(path):
    return path.read_text() == "ours"


def test_only_the_same_kind_may_be_replaced(tmp_path):
    for name, text in {"ours": "ours", "empty": "", "other": "words"}.items():
        (tmp_path / name).write_text(text)
    (tmp_path / "link").symlink_to("other")
    os.mkfifo(tmp_path / "pipe")
    for name in ("ours", "empty", "new"):
        check_output(tmp_path / name, "ours", is_ours)
    for path in (tmp_path / "other", tmp_path / "link", tmp_path / "pipe", tmp_path, Path("-")):
        with pytest.raises(WrongFile, match="name"):
            check_output(path, "ours", is_ours)


def test_a_link_stays_and_a_failure_changes_nothing(tmp_path):
    (link := tmp_path / "link").symlink_to("x" * 255)
    with replacing(link) as part:
        part.write_text("first")
    with pytest.raises(KeyError), replacing(link) as part:
        part.write_text("second")
        raise KeyError
    assert link.is_symlink() and link.read_text() == "first" and link.stat().st_mode & 0o777 == 0o600
    assert len(list(tmp_path.iterdir())) == 2


@as_root
def test_a_replaced_file_keeps_its_owner(tmp_path):
    (file := tmp_path / "file").touch()
    os.chown(file, USER, USER)
    with replacing(file):
        pass
    assert (file.stat().st_uid, file.stat().st_gid) == (USER, USER)


@as_root
def test_only_a_directory_of_root_gets_advice(tmp_path):
    (data := tmp_path / "data").mkdir()
    os.chown(data, USER, USER)
    assert not ownership_advice(data) and "chown" in ownership_advice(tmp_path)

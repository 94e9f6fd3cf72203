"""What a power cut leaves of new files and directories: only what was synced, under a name that was synced."""

import errno
import os
import stat
from contextlib import closing

import pytest

from rmb_peer.bridges.objects.database import Database
from rmb_peer.bridges.state.positions import FilePositions
from rmb_peer.commands.shared.secret import write_secret
from rmb_peer.commands.shared.unit_file import Unit
from rmb_peer.commands.systemd.manager import Manager
from rmb_peer.px.storage.file_sets import new_directory
from rmb_peer.px.storage.writer import Journal
from tests.commands.test_written_files import INVITATION, prepare
from tests.support.services import valkey


@pytest.fixture
def lost(tmp_path, monkeypatch):
    """Returns the names on the way to a path that no synced directory has had."""
    names = set()

    def fsync(descriptor):
        if stat.S_ISDIR((status := os.fstat(descriptor)).st_mode):
            names.update((status.st_ino, name) for name in os.listdir(descriptor))  # noqa: PTH208

    def lost(path):
        steps = [step for step in (path, *path.parents) if tmp_path in step.parents]
        return [step.name for step in steps if (step.parent.stat().st_ino, step.name) not in names]

    monkeypatch.setattr(os, "fsync", fsync)
    return lost


def px_certificates(folder):
    with new_directory(folder):
        pass


def px_journal(folder):
    with closing(Journal(folder, "alpha")):
        pass


@pytest.mark.slow
@pytest.mark.parametrize(
    "create",
    [
        lambda folder: prepare(folder, INVITATION, "embedded"),
        lambda folder: FilePositions(folder / "positions.json"),
        lambda folder: Database(folder / "objects.db", [], "FULL").close(),
        px_certificates,
        px_journal,
    ],
)
def test_a_new_directory_survives(tmp_path, lost, create):
    create(tmp_path / "new" / "data")
    assert lost(tmp_path / "new" / "data") == []


async def test_the_directory_of_an_embedded_redis_survives(tmp_path, lost):
    async with valkey(tmp_path / "new" / "data"):
        assert lost(tmp_path / "new" / "data" / "appendonlydir") == []


def test_a_service_stays_enabled(tmp_path, lost, monkeypatch):
    """`systemctl enable` does not sync its link."""
    link = tmp_path / "units" / "default.target.wants" / "rmb-peer.service"
    (systemctl := tmp_path / "systemctl").write_text(
        f'#!/bin/sh\n[ "$2" != enable ] || {{ mkdir {link.parent}; ln -s ../{link.name} {link}; }}\n'
    )
    systemctl.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    Manager(is_root=False, folder=tmp_path / "units").install(Unit("rmb-peer", "RMB x", ("/bin/true",), None))
    assert lost(link) == []


def test_a_secret_survives(tmp_path, lost):
    write_secret(tmp_path / "key", "words")
    assert lost(tmp_path / "key") == []


def test_a_secret_gets_its_name_only_when_it_is_on_the_disk(tmp_path, monkeypatch):
    """An empty mnemonic file would block every later `join`."""
    named = []
    monkeypatch.setattr(os, "fsync", lambda _: named.append((tmp_path / "key").exists()))
    write_secret(tmp_path / "key", "words")
    assert named == [False, True]


@pytest.mark.parametrize("has_links", [True, False])
def test_a_secret_replaces_nothing(tmp_path, monkeypatch, has_links):
    def link(*_, **options):
        raise OSError(errno.EPERM, "Operation not permitted")

    if not has_links:
        monkeypatch.setattr(os, "link", link)
    write_secret(tmp_path / "key", "words")
    monkeypatch.setattr(os, "fsync", lambda _: (tmp_path / "late").write_text("theirs"))
    for name in ("key", "late"):
        with pytest.raises(FileExistsError, match=name):
            write_secret(tmp_path / name, "other words")
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"key": "words\n", "late": "theirs"}
    assert stat.S_IMODE((tmp_path / "key").stat().st_mode) == 0o600

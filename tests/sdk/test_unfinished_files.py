"""`send` takes no file that is still being written."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from rmb_peer.commands import cancel, send
from rmb_peer.runtime.files import writers
from rmb_peer.sdk import files

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells of writers")


@pytest.fixture
def scan(tmp_path):
    """A file that another process has open for writing."""
    with (path := tmp_path / "scan").open("wb") as file:
        file.write(b"page")
        scanner = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=file)
    with scanner:
        yield path


async def test_another_programs_open_file_is_an_error(scan):
    with pytest.raises(ValueError, match="open for writing: finish the file first, or send a copy"):
        await files._copy(scan, scan.with_name("copy"), None)


async def test_a_share_that_denies_every_lease_says_nothing(scan, monkeypatch):
    monkeypatch.setattr(writers, "has_writer", lambda _: True)
    assert await files._copy(scan, scan.with_name("copy"), None) == 4
    assert sorted(one.name for one in scan.parent.iterdir()) == ["copy", "scan"]


async def test_the_senders_own_descriptor_does_not_count(tmp_path):
    with tempfile.NamedTemporaryFile(dir=tmp_path) as own:
        own.write(b"page")
        own.flush()
        assert await files._copy(Path(own.name), tmp_path / "copy", None) == 4


@pytest.mark.parametrize("content", [b"", b"PAGE", b"page and more"])
async def test_a_change_during_the_copy_is_an_error(tmp_path, content):
    def change(_):
        scan.write_bytes(content)
        os.utime(scan, (1, 1))

    (scan := tmp_path / "scan").write_bytes(b"page")
    with pytest.raises(ValueError, match="has changed while it was copied"):
        await files._copy(scan, tmp_path / "copy", change)


@pytest.mark.parametrize(
    ("command", "words"),
    [(send, ["lab", "scan", "--file", "a", "--file", "b"]), (cancel, ["--site", "a", "--site", "b"])],
)
def test_a_second_flag_does_not_drop_the_first(command, words, capsys):
    with pytest.raises(SystemExit):
        command.build_parser().parse_args(words)
    assert "give it only once" in capsys.readouterr().err

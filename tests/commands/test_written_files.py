"""`join` and `keys` replace no file of another kind, and leave nothing behind when they fail."""

import errno
import os

import pytest

from rmb_peer.commands import keys
from rmb_peer.commands.joining import TICKET
from rmb_peer.commands.joining.directory import PRIVATE_REDIS
from rmb_peer.gateway.configuration.config import load_site
from rmb_peer.monitoring.status_page.access import read_token
from rmb_peer.protocol.invitation import Invitation
from tests.support.ports import CLOSED
from tests.support.site_directory import prepare

INVITATION = Invitation(f"ws://localhost:{CLOSED}", bytes(32), ticket="new")


@pytest.mark.parametrize("text", ["abandon " * 11 + "about", "rmbtopic1abc", "a.example one\nb.example two"])
def test_join_replaces_only_the_ticket_of_one_relay(text, tmp_path):
    (tmp_path / TICKET).write_text(text)
    with pytest.raises(OSError, match="not the ticket"):
        prepare(tmp_path, INVITATION, "embedded")
    assert [path.read_text() for path in tmp_path.iterdir()] == [text]


def test_join_keeps_a_link_to_the_ticket(tmp_path):
    (tmp_path / "elsewhere").write_text("old\n")
    (tmp_path / TICKET).symlink_to("elsewhere")
    prepare(tmp_path, INVITATION, "embedded")
    assert (tmp_path / "elsewhere").read_text() == "new\n"


def test_a_failed_keys_new_leaves_no_file(tmp_path, monkeypatch, capsys):
    def full(descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.chdir(tmp_path)
    assert keys.main(["new", "--out", "-"]) == 1
    monkeypatch.setattr(os, "fsync", full)
    assert keys.main(["new", "--out", "key"]) == 1
    assert "cannot write key: No space" in capsys.readouterr().err and not list(tmp_path.iterdir())


def test_a_private_redis_comes_with_a_private_status_page(tmp_path):
    file = load_site(prepare(tmp_path, INVITATION, PRIVATE_REDIS)).status_token_file
    assert read_token(file)
    token = file.read_text()
    prepare(tmp_path, INVITATION, PRIVATE_REDIS)
    assert (file.read_text(), file.stat().st_mode & 0o777) == (token, 0o600)

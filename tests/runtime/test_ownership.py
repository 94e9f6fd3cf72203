"""A path that the user did not name is not used if another user controls it."""

import os
from pathlib import Path

import pytest

from relay.cli import main as relay_main
from rmb_peer.cli import main as peer_main
from rmb_peer.commands import join
from rmb_peer.commands.joining.directory import SiteDirectory
from rmb_peer.embedded.folder import EmbeddedServerFailed, make_folder
from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.embedded.valkey_socket import url_in
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.invitation import Invitation
from rmb_peer.runtime.configuration.site_files import nearby_config
from rmb_peer.sdk.site_redis import site_redis
from tests.support.ports import CLOSED
from tests.support.processes import run_here
from tests.support.site_directory import prepare

OTHER = 61002
INVITATION = Invitation(f"ws://127.0.0.1:{CLOSED}", bytes(32), ticket="secret")
PARTS = [".", "rmb-gateway", *(f"rmb-gateway/{name}" for name in ("gateway.toml", "me.mnemonic", "ticket", "store"))]

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file to another user")


@pytest.fixture(autouse=True)
def shared(tmp_path, monkeypatch):
    """The working directory is like /tmp."""
    tmp_path.chmod(0o1777)
    monkeypatch.chdir(tmp_path)
    for name in ("SUDO_UID", "RMB_CONFIG", "RMB_REDIS"):
        monkeypatch.delenv(name, raising=False)


def give_away(path):
    os.chown(path, OTHER, OTHER)


def open_to_all(path):
    path.chmod(0o777)


def open_to_a_group(path):
    os.chown(path, -1, OTHER)
    path.chmod(0o770)


@pytest.mark.parametrize("part", PARTS)
@pytest.mark.parametrize(
    "change", [open_to_all, pytest.param(give_away, marks=needs_root), pytest.param(open_to_a_group, marks=needs_root)]
)
async def test_a_site_that_another_user_can_change_must_be_named(part, change, caplog):
    file = prepare(Path("rmb-gateway").absolute(), INVITATION, "embedded:socket")
    file.with_name("store").mkdir()
    assert nearby_config() == file
    change(Path(part))
    assert nearby_config() is None
    assert "name it with --config" in caplog.text
    ended = await run_here(join.main, INVITATION.text())
    assert ended.code == 2 and "--folder" in ended.err
    as_root = {"RMB_STAY_ROOT": "1"}  # the other user cannot reach pytest's directories
    assert (
        "does not respond" in (await run_here(join.main, INVITATION.text(), "--folder", "rmb-gateway", env=as_root)).err
    )


@needs_root
def test_the_user_of_sudo_and_a_private_group_are_trusted(monkeypatch):
    file = prepare(Path("rmb-gateway").absolute(), INVITATION, "embedded:socket")
    for path in (file, file.parent):
        give_away(path)
        path.chmod(0o775)
    monkeypatch.setenv("SUDO_UID", str(OTHER))
    assert nearby_config() == file


@needs_root
def test_a_directory_that_appears_during_join_gets_no_secret():
    folder = Path("rmb-gateway").absolute()
    site = SiteDirectory(folder, INVITATION, "embedded:socket", is_named=False)
    folder.mkdir()
    give_away(folder)
    with pytest.raises(BadRequest, match="belongs to another user"):
        site.save_identity()
    assert not list(folder.iterdir())


@needs_root
async def test_a_prepared_data_directory_is_not_used(tmp_path):
    for name in ("rmb-data", "rmb-relay-data"):
        Path(name).mkdir()
        give_away(name)
    with pytest.raises(EmbeddedServerFailed, match="belongs to another user"):
        make_folder(Path("rmb-data"))
    with pytest.raises(ValueError, match="belongs to another user"):
        site_redis("embedded:socket")
    ended = await run_here(relay_main, "invite")
    assert ended.code == 2 and "belongs to another user" in ended.err
    assert make_folder(tmp_path / "rmb-data")
    tmp_path.chmod(0o755)
    assert make_folder(Path("rmb-data"))


@needs_root
def test_a_socket_among_the_temporary_files_must_be_the_sites(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    file = prepare(tmp_path / ("long" * 30), INVITATION, "embedded:socket")
    (data := file.with_name("store")).mkdir()
    (socket := Path(url_in(data).removeprefix("unix://"))).touch()
    give_away(socket)
    with pytest.raises(ValueError, match="belongs to another user"):
        site_redis(config=file)
    give_away(data)
    assert site_redis(config=file) == url_in(data)


@needs_root
@pytest.mark.slow
async def test_no_command_uses_another_users_socket(tmp_path, tmp_path_factory, monkeypatch):
    """Its server would confirm a suspension that never happens, and get the data of a restore."""
    (temporary := tmp_path_factory.mktemp("t")).chmod(0o1777)  # short enough for a socket
    monkeypatch.setattr("tempfile.tempdir", str(temporary))
    file = prepare(tmp_path / ("long" * 30), INVITATION, "embedded:socket")
    data = file.with_name("store")
    server = await EmbeddedValkey.start(data)
    try:
        give_away(url_in(data).removeprefix("unix://"))
        for main, *words in (
            (relay_main, "twins", "suspend", "3", "--data", str(data)),
            (relay_main, "invite", "--list", "--data", str(data)),
            (relay_main, "backup", "saved", "--data", str(data)),
            (peer_main, "doctor", "--config", str(file)),
        ):
            ended = await run_here(main, *words)
            assert ended.code != 0 and "belongs to another user" in ended.out.decode() + ended.err, words
    finally:
        await server.stop()
    (socket := Path(url_in(data).removeprefix("unix://"))).touch()
    give_away(socket)
    with pytest.raises(EmbeddedServerFailed, match="belongs to another user"):
        await EmbeddedValkey.start(data)

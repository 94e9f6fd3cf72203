"""`git add .` takes the settings from the directories that the programs create, and no keys or data."""

import shutil
import subprocess
from contextlib import closing

import pytest

from rmb_peer.bridges.state.positions import open_file
from rmb_peer.commands import join
from rmb_peer.embedded.folder import make_folder
from rmb_peer.protocol.invitation import Invitation
from rmb_peer.px.cli import main as px
from rmb_peer.px.storage.writer import Journal
from rmb_peer.runtime.files.git_ignore import SITE, make_ignored_directory

pytestmark = pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")


def taken(project):
    subprocess.run(["git", "init", "-q"], cwd=project, check=True)
    words = ["git", "ls-files", "--others", "--exclude-per-directory=.gitignore"]
    return set(subprocess.check_output(words, cwd=project, text=True).split())


def test_a_site_shows_only_its_settings(tmp_path):
    make_ignored_directory(site := tmp_path / "site", SITE)
    (site / "store").mkdir()
    for name in ("gateway.toml", "me.mnemonic", "ticket", "shop.url", "store/dump.rdb"):
        (site / name).touch()
    assert taken(tmp_path) == {"site/.gitignore", "site/gateway.toml"}


@pytest.mark.slow
@pytest.mark.parametrize("own", ["app.py", "store/index.js"])
def test_join_hides_the_keys_in_an_existing_directory(tmp_path, own):
    (tmp_path / own).parent.mkdir(exist_ok=True)
    (tmp_path / own).touch()
    (tmp_path / "build").touch()
    (tmp_path / ".gitignore").write_text("build")
    invitation = Invitation("ws://127.0.0.1:1", bytes(32), ticket="secret").text()
    assert join.main([invitation, "--folder", str(tmp_path), "--redis", "redis://127.0.0.1:1", "--offline"]) == 0
    assert taken(tmp_path) == {".gitignore", "gateway.toml", own}


def test_data_directories_are_hidden(tmp_path):
    (make_folder(tmp_path / "relay") / "tls-key.pem").touch()
    open_file(tmp_path / "bridge")
    (tmp_path / "bridge/known-twins.db").touch()
    with closing(Journal(tmp_path / "alpha.data", "alpha")):
        assert taken(tmp_path) == set()


def test_a_px_cluster_hides_its_keys(tmp_path):
    assert px(["certs", "new", str(tmp_path / "px"), "alpha=127.0.0.1:7401"]) == 0
    assert taken(tmp_path) == {"px/.gitignore", "px/alpha.json", "px/alpha.pem", "px/root.pem"}


def test_an_existing_directory_may_be_the_project_itself(tmp_path):
    (tmp_path / "app.py").touch()
    make_folder(tmp_path)
    assert taken(tmp_path) == {"app.py"}

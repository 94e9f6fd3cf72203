"""Everything that names this release agrees with `rmb_peer.__version__`."""

import re
import subprocess
import sys
import tomllib

import pytest
import yaml
from redis import Redis

from rmb_peer import __version__
from rmb_peer.store.archive import check_archive
from rmb_peer.store.backup import BackupScope, back_up
from tests.support.processes import ROOT

pytestmark = pytest.mark.real_start

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
RELEASES = re.findall(r"^## (.*)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
MANUAL = {path: path.read_text() for path in [ROOT / "README.md", ROOT / "SECURITY.md", *ROOT.glob("docs/**/*.md")]}


def test_the_package_and_the_chart():
    assert PROJECT["tool"]["setuptools"]["dynamic"]["version"] == {"attr": "rmb_peer.__version__"}
    assert "version" in PROJECT["project"]["dynamic"]
    chart = yaml.safe_load((ROOT / "deploy/helm/rmb/Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == __version__


def test_the_changelog_has_one_section_per_version_and_begins_with_this_one():
    assert RELEASES[0] == __version__
    assert sorted(set(RELEASES), key=lambda text: [*map(int, text.split("."))], reverse=True) == RELEASES


def test_image_tags_in_the_manual():
    assert set(re.findall(r"rmb-peer:(\d+\.\d+\.\d+)", "".join(MANUAL.values()))) == {__version__}


def test_wheels_and_git_tags_in_the_manual():
    assert set(re.findall(r"(?:rmb_peer-|\.git@v)(\d+\.\d+\.\d+)", "".join(MANUAL.values()))) == {__version__}


def test_upgrade_steps_stand_only_in_the_changelog():
    assert [path.name for path, text in MANUAL.items() if re.search(r"(?im)^#+ upgrade (steps|notes)", text)] == []


def test_the_manual_says_which_release_it_means():
    vague = re.compile(r"(earlier|older)\s+release|74f9a51|f54d72c|963c957|0e5827d", re.IGNORECASE)
    assert [path.name for path, text in MANUAL.items() if vague.search(text)] == []


@pytest.mark.ci_rows("rmb_peer-rmb-peer")
@pytest.mark.slow
@pytest.mark.parametrize(("package", "program"), [("rmb_peer", "rmb-peer"), ("relay", "rmb-relay")])
def test_the_flag(package, program):
    printed = subprocess.check_output([sys.executable, "-m", package, "--version"], cwd=ROOT, text=True)
    assert printed == f"{program} {__version__}\n"


def test_a_backup(store_of_worker, tmp_path):
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.set("key", "value")
        back_up(redis, BackupScope("gateway", "rmb:format"), tmp_path / "backup", pause_s=30)
    assert check_archive(tmp_path / "backup")[0].release == __version__


def test_the_workflow_tests_the_oldest_and_newest_declared_python():
    declared = re.findall(r"Python :: (3\.\d+)", " ".join(PROJECT["project"]["classifiers"]))
    jobs = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text())["jobs"]
    assert jobs["quick"]["strategy"]["matrix"]["python"] == [declared[0], declared[-1]]

"""`.ci/run --since` leaves out only what a change cannot break."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.affected import COMMANDS_OF, FEATURES, ROOT, affected, changed_since, of_features
from tests.support.run_order import QUICK

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "path",
    ["pyproject.toml", "rmb_peer/protocol/envelope.py", "rmb_peer/commands/run.py", "tests/support/forks.py", "new"],
)
def test_shared_and_unknown_files_select_everything(path):
    assert affected(["README.md", path]) == ["tests"]


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("rmb_peer/remaphore/cli.py", "tests/remaphore"),
        ("rmb_peer/remaphore/cli.py", "tests/manual/test_guides.py::test_the_examples_work[docs/guides/remaphore.md]"),
        ("rmb_peer/gossip/outbox.py", "tests/direct/test_on_loopback.py"),
        ("tests/bridges/test_replication.py", "tests/bridges/test_object_stores.py"),
        ("clients/go/go.mod", "tests/clients"),
        ("clients/go/go.mod", "tests/workers/test_languages.py"),
        ("tests/clients/drivers/python/driver.py", "tests/clients"),
        ("rmb_peer/commands/dead.py", "tests/inspection/test_dead_offers.py"),
        (
            "rmb_peer/commands/bulk/declining.py",
            "tests/manual/test_gateway_help.py::test_the_examples_work[rmb-peer dead]",
        ),
        ("rmb_peer/commands/restore.py", "tests/integration/test_backup.py"),
        ("rmb_peer/sdk/flask_contexts.py", "tests/frameworks/test_job_contexts.py"),
        ("rmb_peer/inspection/health.py", "tests/gateway/test_problems.py"),
        ("rmb_peer/monitoring/status_page/page.js", "tests/relay/network/test_fleet_in_browser.py"),
        ("rmb_peer/embedded/valkey.py", "tests/integration/test_full_redis.py"),
        ("relay/federation/__init__.py", "tests/integration/test_partner_access.py"),
        ("mkdocs.yml", "tests/manual/test_site.py"),
        ("docs/tutorial.md", "tests/integration/test_tutorial.py"),
        ("tests/test_deleted.py", "tests/test_architecture.py"),
    ],
)
def test_a_change_selects_its_tests_and_not_all(path, expected):
    selected = affected([path])
    assert expected in selected
    assert "tests/protocol/test_token.py" not in selected
    assert all((ROOT / one.partition("::")[0]).exists() for one in selected)


def test_a_changed_feature_keeps_its_release_tests_beside_a_change_of_shared_code():
    changed = ["rmb_peer/remaphore/__init__.py", "rmb_peer/gateway/__init__.py", "tests/conftest.py"]
    assert affected(changed) == ["tests"]
    assert of_features(changed) == affected(changed[:1])
    assert "tests/faults/backlogs/test_backlogs.py" in of_features(changed)


def test_each_feature_exists():
    paths = [str(path.relative_to(ROOT / "rmb_peer")) for path in ROOT.glob("rmb_peer/**/*.py")]
    assert [start for start in FEATURES if not any(re.match(start, path) for path in paths)] == []
    assert [name for name in COMMANDS_OF if f"commands/{name}/__init__.py" not in paths] == []
    assert [place for place in QUICK if not (ROOT / "tests" / place).exists()] == []


@pytest.mark.release
@pytest.mark.parametrize(
    ("words", "takes_all"),
    [([], False), (["tests/inspection"], True), (["-k", "test"], True), (["-m", "not long_simulation"], True)],
)
def test_only_the_plain_command_leaves_out_directories(words, takes_all):
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-n0",
        "-q",
        "--collect-only",
        "-o",
        "testpaths=tests/inspection tests/schemas",
    ]
    collected = subprocess.check_output(
        [*command, *words], cwd=ROOT, env=os.environ | {"PYTEST_ADDOPTS": ""}, text=True
    )
    assert ("tests/inspection/" in collected) == takes_all


def test_moved_and_new_files_count_before_their_commit(tmp_path):
    script = "git init -q && echo a > old && git add . && git -c user.name=a -c user.email=a@example.org commit -qm a"
    subprocess.run(f"{script} && git mv old moved && touch 'a new'", shell=True, cwd=tmp_path, check=True)
    assert changed_since("HEAD", tmp_path) == ["moved", "old", "a new"]

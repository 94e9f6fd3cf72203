"""Which failures `.ci/run` may try again."""

import os
import subprocess
import sys

import pytest

from tests.support.processes import ROOT

pytestmark = pytest.mark.slow

FAILING = "import pytest\n@pytest.mark.parametrize('{name}', range({count}))\ndef test_it({name}): assert False\n"
THREE = FAILING.format(name="row", count=3)
ONE = FAILING.format(name="row", count=1)
GIVEN = "from hypothesis import given, strategies\n@given(strategies.none())\ndef test_it(value): assert False\n"


@pytest.mark.parametrize(
    ("files", "named"),
    [
        pytest.param({"test_a.py": THREE}, [f"test_a.py::test_it[{row}]" for row in range(3)], id="three"),
        pytest.param({"test_a.py": THREE, "test_b.py": ONE}, [], id="four"),
        pytest.param({"test_a.py": ONE, "test_b.py": GIVEN}, [], id="hypothesis"),
        pytest.param({"test_a.py": FAILING.format(name="seed", count=1)}, [], id="seeded"),
        pytest.param({"test_campaign.py": ONE}, [], id="campaign"),
        pytest.param({"test_a.py": ONE, "test_b.py": "import missing"}, [], id="not collected"),
    ],
)
def test_only_a_few_ordinary_failures_are_named(tmp_path, files, named):
    for name, source in files.items():
        (tmp_path / name).write_text(source)
    options = ("-p", "tests.support.reruns", "--reruns=named", "--continue-on-collection-errors")
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment["PYTHONPATH"] = str(ROOT)
    ended = subprocess.run([sys.executable, "-m", "pytest", *options], cwd=tmp_path, env=environment, check=False)
    assert ended.returncode == pytest.ExitCode.TESTS_FAILED
    assert (tmp_path / "named").read_text().splitlines() == named

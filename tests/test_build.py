"""An installation from a checkout that has held another version."""

import shutil
import subprocess
import sys
from zipfile import ZipFile

import pytest

from tests.support.processes import ROOT

pytestmark = pytest.mark.release


def test_a_build_neither_reads_nor_changes_an_earlier_one(tmp_path):
    for name in ("pyproject.toml", "setup.py", "README.md", "LICENSE", "rmb_peer/__init__.py", "relay/__init__.py"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    (stale := tmp_path / "build/lib/rmb_peer/moved.py").parent.mkdir(parents=True)
    stale.touch()
    subprocess.run([sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "."], cwd=tmp_path, check=True)
    with ZipFile(next(tmp_path.glob("*.whl"))) as wheel:
        modules = sorted(name for name in wheel.namelist() if name.endswith(".py"))
    assert modules == ["relay/__init__.py", "rmb_peer/__init__.py"]
    assert [path for path in (tmp_path / "build").rglob("*") if path.is_file()] == [stale]

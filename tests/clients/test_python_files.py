"""The files of rmb-peer-client import nothing that its users lack. No package is built here."""

import sys
import tomllib
from runpy import run_path

import pytest
from packaging.requirements import Requirement

from tests.support.processes import ROOT

FULL, CLIENT = (
    tomllib.loads((ROOT / directory / "pyproject.toml").read_text())["project"] for directory in (".", "clients/python")
)
OPTIONAL = {"rmb_peer/sdk/tracing.py": {"opentelemetry"}, "rmb_peer/testing/plugin.py": {"pytest"}}


@pytest.mark.smoke
def test_every_import_is_a_dependency_even_inside_a_function():
    selection = run_path(str(ROOT / "clients/python/sdk_files.py"))
    dependencies = {Requirement(text).name for text in CLIENT["dependencies"]}
    others, users_of_full = {}, set()
    for path, names in selection["modules"]().items():
        file = path.relative_to(ROOT).as_posix()
        if packages := {name.partition(".")[0] for name in names} - {
            "rmb_peer",
            *sys.stdlib_module_names,
            *dependencies,
        }:
            others[file] = packages
        if any(name.startswith(selection["FULL_ONLY"]) for name in names):
            users_of_full.add(file)
    assert others == OPTIONAL
    assert users_of_full == {"rmb_peer/testing/plugin.py"}


def test_both_packages_have_the_same_bounds_and_plugin():
    assert set(CLIENT["dependencies"]) < set(FULL["dependencies"])
    assert CLIENT["optional-dependencies"].items() < FULL["optional-dependencies"].items()
    assert CLIENT["requires-python"] == FULL["requires-python"]
    assert CLIENT["entry-points"] == FULL["entry-points"]

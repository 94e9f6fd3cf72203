"""The files of examples/ and their copies in the manual. These tests need no toolchain."""

import re

import pytest

from tests.manual.examples import PAGES
from tests.support.processes import ROOT

MARK = "<!-- not run: copy of an example -->"


def test_the_manual_shows_the_examples_as_they_are():
    manual = "".join((ROOT / page).read_text(encoding="utf-8") for page in PAGES)
    copies = re.findall(rf"`(examples/\S+)`:\n\n{MARK}\n```\w+\n(.*?)```\n", manual, re.S)
    assert len(copies) == manual.count(MARK) > 0
    for path, code in copies:
        assert code == (ROOT / path).read_text(encoding="utf-8"), path


@pytest.mark.parametrize("path", ["node/package-lock.json", "node/.npmrc", "go/go.mod", "go/go.sum", "java/pom.xml"])
def test_dependencies_come_from_the_registry_that_the_user_has_configured(path):
    text = (ROOT / "examples" / path).read_text(encoding="utf-8")
    assert "://" not in re.sub(r'"funding": \{.*?\}', "", text, flags=re.S)

"""A backstop against a private dialect in the manual, docstrings, comments and messages."""

import re

import pytest

from tests.support.processes import ROOT

DIALECT = re.compile(
    r"(?i)(?<![\w`-])(whoever|anew|under\s+way|other\s+makes|another\s+make|in\s+clear|is\s+away|hand\s+in|mend|patience)(?![\w`-])"
)
FIXED = re.compile(r'"(under way|in clear)"|\bmend\b(?=[(=:,)])|(?<=if )mend|PATIENCE = ')
"""Values in JSON output, a public argument and a deprecated alias, which programs rely on."""

PATTERNS = ("*.md", "docs/**/*.md", "schemas/*.md", "rmb_peer/**/*.py", "r*/**/*.md", "r*/**/*.lua", "relay/**/*.py")


@pytest.mark.smoke
def test_no_dialect():
    paths = {path for pattern in PATTERNS for path in ROOT.glob(pattern)}
    assert len(paths) > 500
    texts = {path.relative_to(ROOT): FIXED.sub("", path.read_text(encoding="utf-8")) for path in sorted(paths)}
    assert [f"{path}: {word}" for path, text in texts.items() for word in DIALECT.findall(text)] == []

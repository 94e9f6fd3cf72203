"""Each threat of THREATS.md has tests, and those tests exist."""

import pytest

from tests.support.named_tests import TESTS, missing, references


@pytest.mark.slow
def test_the_named_tests_exist():
    """A test that is renamed or deleted is noticed here."""
    _, *rows = [line for line in (TESTS / "THREATS.md").read_text().splitlines() if line.startswith("| ")]
    assert rows
    assert [row for row in rows if not references(row) or missing(references(row))] == []

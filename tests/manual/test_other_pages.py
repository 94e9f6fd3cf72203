"""Runs the examples in the README, and in the pages that are not guides."""

import pytest

from tests.manual.examples import PARTS


@pytest.mark.ci_rows("README.md")
@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("source", PARTS["other_pages"])
def test_the_examples_work(source, run_examples):
    run_examples(source)

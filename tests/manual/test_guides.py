"""Runs the examples in docs/guides."""

import pytest

from tests.manual.examples import PARTS


@pytest.mark.release
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("source", PARTS["guides"])
def test_the_examples_work(source, run_examples):
    run_examples(source)

"""Runs the examples in the help of the other programs."""

import pytest

from tests.manual.examples import PARTS


@pytest.mark.release
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("source", PARTS["other_help"])
def test_the_examples_work(source, run_examples):
    run_examples(source)

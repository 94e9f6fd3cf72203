"""Runs the examples in the help of `rmb-peer` and its subcommands."""

import pytest

from tests.manual.examples import PARTS


@pytest.mark.release
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("source", PARTS["gateway_help"])
def test_the_examples_work(source, run_examples):
    run_examples(source)

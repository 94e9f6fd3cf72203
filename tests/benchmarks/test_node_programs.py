"""The benchmark still fits the shipped Node worker."""

import pytest

from tests.benchmarks.helper import BenchmarkFailed
from tests.benchmarks.node_programs import echo_worker
from tests.support.processes import ROOT


def test_the_shipped_worker_gets_an_echo_handler_and_keeps_its_steps() -> None:
    source = echo_worker((ROOT / "examples/node/worker.mjs").read_text())
    assert "toUpperCase" not in source
    assert "rmb:worker-script" in source


def test_a_worker_of_another_shape_is_not_measured() -> None:
    with pytest.raises(BenchmarkFailed, match="found 0"):
        echo_worker('const command = "upper";')

"""The benchmark fits the Node worker of 0.6.0."""

import pytest

from tests.benchmarks.helper import BenchmarkFailed
from tests.benchmarks.node_library import released_examples
from tests.benchmarks.node_programs import echo_worker


@pytest.mark.slow
async def test_the_released_worker_gets_an_echo_handler_and_keeps_its_steps(tmp_path) -> None:
    source = echo_worker((await released_examples(tmp_path, "0.6.0") / "node/worker.mjs").read_text())
    assert "toUpperCase" not in source
    assert "rmb:worker-script" in source


def test_a_worker_of_another_shape_is_not_measured() -> None:
    with pytest.raises(BenchmarkFailed, match="found 0"):
        echo_worker('const command = "upper";')

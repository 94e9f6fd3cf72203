"""One row of the table of interfaces, on real processes."""

import json

import pytest

from tests.benchmarks.interfaces.__main__ import main


@pytest.mark.release
def test_a_selected_row_runs_beside_its_baseline(capsys) -> None:
    assert main(["--quick", "--json", "calls: Client, single"]) == 0
    baseline, row = json.loads(capsys.readouterr().out)["calls"]
    assert row["baseline"] == baseline["row"] == "raw lists, single"
    assert row["cpu_ms_ratio"] == row["cpu_ms"] / baseline["cpu_ms"]

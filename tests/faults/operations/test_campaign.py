"""A short campaign with real processes; `python -m tests.faults --operations --duration 1800` runs a long one."""

import json

import pytest

from tests.faults.__main__ import main


@pytest.mark.release
@pytest.mark.timeout(900)
def test_a_short_campaign(tmp_path, capsys):
    actions = ["failover-site", "full-sender", "oversized-for-gateway"]
    words = ["--operations", "--actions", ",".join(actions), "--seed", "1", "--json"]
    code = main([*words, "--data", str(tmp_path / "run")])
    output = capsys.readouterr()
    assert code == 0, (output, [log.read_text() for log in tmp_path.glob("run/timeline.log")])
    result = json.loads(output.out)
    assert list(result["faults"]) == actions
    assert result["counts"]["one-way messages: failed"] > 0

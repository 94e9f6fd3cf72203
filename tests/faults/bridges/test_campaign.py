"""A short campaign with real processes; `python -m tests.faults.bridges` runs long ones."""

import json

import pytest

from tests.faults.bridges.__main__ import main


@pytest.mark.long_simulation
def test_a_short_campaign(tmp_path, capsys):
    """No rule is broken, and a fault keeps the target behind for long enough to test the second rule."""
    faults = {"limit-message-size", "recreate-target-bucket", "add-publication", "compact-keys", "key-rotate"}
    faults.add("empty-origin-backups")
    selection = ["--flows", "ORDERS,reports,backups,JOBS,KV_config", "--faults", ",".join([*faults, "odd-traffic"])]
    code = main([*selection, "--seed", "235", "--duration", "55", "--json", "--data", str(tmp_path / "run")])
    output = capsys.readouterr()
    assert code == 0, (output, (tmp_path / "run" / "timeline.log").read_text())
    result = json.loads(output.out)
    assert set(result["faults"]) == faults
    assert all(flow["at_target"] for flow in result["flows"].values())
    assert result["flows"]["ORDERS"]["overdue_samples"] > 0
    assert result["flows"]["backups"]["in_trash"] > 0


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        (["--faults", "kill-*,flood"], "no fault matches 'flood'"),
        (["--flows", "MAIL"], "no flow matches 'MAIL'"),
        (["--duration", "0"], "must be above 0"),
        (["--minio", "/nowhere/minio"], "cannot find the program"),
        (["--programs", "/nowhere"], "cannot find the program /nowhere/rmb-peer"),
        (["--data", "."], "needs a new directory"),
    ],
)
def test_wrong_arguments(words, hint, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(words)
    assert hint in capsys.readouterr().err

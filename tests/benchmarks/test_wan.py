"""The part `wan`: its links, its selection, and one scenario over a real emulated link."""

import json

import pytest

from tests.benchmarks.__main__ import OWN_PARTS, main
from tests.benchmarks.parts import wan
from tests.benchmarks.settings import WAN_SCENARIOS
from tests.benchmarks.tables import SHAPES
from tests.benchmarks.wan.__main__ import SCENARIOS
from tests.benchmarks.wan.link import obstacle


def test_every_scenario_can_be_selected_and_shown():
    """The benchmark offers exactly the scenarios that exist, and has a table for each."""
    assert list(WAN_SCENARIOS) == list(SCENARIOS)
    assert {wan.group_of(name) for name in SCENARIOS} <= set(SHAPES)


def test_it_runs_only_when_named():
    """The default run leaves it out."""
    assert "wan" not in OWN_PARTS


@pytest.mark.parametrize("link", ["moon", "80,10", "80,0,1", "80,10,100", "80,nan,1", "80,10,-1"])
def test_a_wrong_link_is_rejected(link, capsys):
    """The error quotes it."""
    with pytest.raises(SystemExit, match="2"):
        main(["--parts", "wan", "--links", link])
    assert repr(link) in capsys.readouterr().err.splitlines()[-1]


def test_it_is_skipped_with_the_reason(monkeypatch, capsys):
    """A machine that cannot emulate a link is not a failure."""
    monkeypatch.setattr(wan, "obstacle", lambda: "needs root")
    assert main(["--parts", "wan"]) == 0
    assert "wan is skipped: needs root" in capsys.readouterr().err


def test_missing_figures_are_shown_and_a_failed_scenario_is_named(monkeypatch, capsys):
    """The other cases keep their figures, and the exit code is 1."""

    async def run(scenario, link):
        return {"messages": 500} if link == "ocean" else {}

    monkeypatch.setattr(wan, "obstacle", lambda: "")
    monkeypatch.setattr(wan, "_run", run)
    assert main(["--parts", "wan", "--scenarios", "px", "--links", "thin", "ocean"]) == 1
    lines = [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]
    assert "px, ocean 500 - - - -" in lines
    assert "wan could not be measured: no figures for px, thin" in lines


@pytest.mark.release
def test_a_scenario_crosses_the_link(capsys):
    """It has every figure of its table, and a commit is never faster than the round trip."""
    if obstacle():
        pytest.skip(obstacle())
    assert main(["--json", "--parts", "wan", "--scenarios", "px", "--links", "20,1000,0"]) == 0
    [entry] = json.loads(capsys.readouterr().out)["entries"]
    assert set(entry["figures"]) == {figure for _, figure in SHAPES["wan: px"].columns}
    assert entry["figures"]["lone_ms"] >= 20

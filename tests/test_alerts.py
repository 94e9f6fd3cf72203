"""The alerts in `deploy/prometheus` select the gauge that the programs export."""

import pytest
import yaml

from rmb_peer.runtime.problems import Problem, Severity, is_healthy, problems_gauge
from tests.support.processes import ROOT


@pytest.mark.parametrize("severity", Severity)
def test_the_alert_selects_the_problems_that_fail_a_health_check(severity):
    promql = pytest.importorskip("promql_parser")
    (group,) = yaml.safe_load((ROOT / "deploy/prometheus/alerts.yml").read_text())["groups"]
    query = {rule["alert"]: promql.parse(rule["expr"]) for rule in group["rules"]}["RmbProblem"]
    problems = [Problem("code", severity, "cause", "remedy")]
    name, _, _, ((labels, count),) = problems_gauge(problems)
    (matcher,) = query.lhs.matchers.matchers
    assert (query.lhs.name, str(query.op), matcher.op) == (name, ">", promql.MatchOp.NotEqual)
    assert (labels[matcher.name] != matcher.value and count > query.rhs.val) == (not is_healthy(problems))

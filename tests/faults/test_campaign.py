"""A short campaign with real processes; `python -m tests.faults` runs long ones."""

from pathlib import Path

import pytest

from tests.faults.campaign import Plan, run
from tests.faults.failover import FailoverPlan, run_failovers
from tests.faults.versions import run_versions


@pytest.mark.slow
async def test_a_short_campaign(tmp_path: Path) -> None:
    """Parts are killed, paused and cut off while requests cross: nothing lost, nothing doubled, everything ended."""
    report = await run(Plan(requests=400, faults=16, fault_gap_s=0.5, seed=20), tmp_path)
    assert report.good, report
    assert report.verdict.sent == 400
    assert report.kills > 4


@pytest.mark.release
@pytest.mark.timeout(900)
async def test_durable_messages_streams_and_cancellation(tmp_path: Path) -> None:
    report = await run(Plan(requests=200, faults=30, fault_gap_s=2, seed=34, extensions=True), tmp_path)
    assert report.good, report
    exercised = {"durable: repeated key", "stream: complete", "cancelled: error 499", "connection: complete"}
    assert exercised | {"file: repeated key"} <= set(report.extensions.counts)


@pytest.mark.release
@pytest.mark.timeout(900)
@pytest.mark.parametrize("waits", [True, False])
async def test_failovers_lose_messages_only_without_redis_replicas(tmp_path: Path, waits: bool) -> None:
    report = await run_failovers(FailoverPlan(0, 60, 0.3, seed=3, extensions=True, waits=waits), tmp_path)
    assert report.events["Redis failovers"] > 0
    if waits:
        assert report.good, report
        assert report.events["gateway takeovers"] > 0
    else:
        assert not report.verdict.good


@pytest.mark.release
@pytest.mark.timeout(1200)
async def test_no_cancelled_version_runs_after_a_stopped_relay_or_an_old_disk(tmp_path: Path) -> None:
    findings = await run_versions(tmp_path, seed=1)
    assert findings.violations == {}
    assert len(findings.ended) >= 32 and len(findings.ran) >= 16

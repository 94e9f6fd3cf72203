"""Two gateways, two relays, all real processes: a relay fails under load, and every request is answered once."""

from pathlib import Path

import pytest

from tests.benchmarks.failover import KILLED, STOPPED, measure

pytestmark = pytest.mark.slow

REQUESTS = 250


async def test_relays_that_fail_under_load(tmp_path: Path) -> None:
    """One relay is killed amid requests, then the other is stopped in place: 500 requests, 500 answers."""
    report = await measure(tmp_path, REQUESTS, (KILLED, STOPPED), pace_s=0.002)
    assert set(report) == {KILLED, STOPPED}
    print(report)  # the longest gaps; no matter for a test, since machines differ

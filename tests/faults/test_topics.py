"""Nothing that was said in a topic is lost, repeated or swapped, whatever happens to gateways, relay and lines."""

import pytest

from tests.faults.topics import check_campaign


@pytest.mark.release
async def test_each_fault_once(tmp_path):
    """Three gateways, two topics."""
    await check_campaign(tmp_path, [()] * 3, topics=2, rounds=1, per_s=100, away_s=1, seed=1)


@pytest.mark.long_simulation
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    ("topics", "rounds", "away_s"), [(20, 5, 3), (1, 2, 40)], ids=["twenty topics", "long absences"]
)
async def test_more_gateways_than_neighbors(tmp_path, topics, rounds, away_s):
    """Eight gateways; the long absences outlast pings, envelopes and what a newcomer is sent."""
    await check_campaign(tmp_path, [()] * 8, topics=topics, rounds=rounds, per_s=100, away_s=away_s, seed=2)

"""An author's slow clock does not make its new messages pass for history."""

import pytest

from rmb_peer.gossip.clock_lags import SAMPLES, ClockLags
from tests.faults.clock import Clock
from tests.support.programs import network, site
from tests.support.topics import heard, publish, subscribe


@pytest.mark.parametrize(
    ("ages_s", "lag_s"),
    [([], 0), ([1.5], 0), ([-30], 0), ([30], 30), ([31, 30, 45], 30), ([0, 15], 0), ([0] + [30] * SAMPLES, 30)],
)
def test_the_lag_is_the_age_of_the_fastest_recent_envelope(ages_s, lag_s):
    lags = ClockLags(lambda: 1000)
    for age_s in ages_s:
        lags.note(7, 1000 - age_s)
    assert (lags.lag_s(7), lags.lag_s(8)) == (lag_s, 0)


@pytest.mark.slow
@pytest.mark.real_start
async def test_the_first_message_of_an_author_with_a_slow_clock_arrives(tmp_path, monkeypatch):
    async with network(tmp_path, ()) as net:
        clock = Clock(tmp_path / "clock")
        clock.set(-30)
        for name, value in clock.environment.items():
            monkeypatch.setenv(name, value)
        async with site(tmp_path / "slow", [net.relay.url]) as author:
            await subscribe(net.sites[0], "news")
            await publish(author, "news", "first")
            assert await heard(net.sites[0], 1) == [(author.twin, 1, "first")]

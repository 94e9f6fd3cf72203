"""Periodic loops wake up together."""

from types import SimpleNamespace

import pytest

from rmb_peer.runtime.concurrency import ticks


@pytest.mark.parametrize(
    ("now_s", "period_s", "end_s"),
    [(7.8, 0.25, 8), (7.1, 1, 8), (3.4, 5, 8), (7.999, 1, 9), (3599.5, 3600, 7199), (7.5, 0, 7.5)],
)
def test_pauses_end_at_common_times(monkeypatch, now_s, period_s, end_s):
    loop = SimpleNamespace(time=lambda: now_s)
    monkeypatch.setattr(ticks, "asyncio", SimpleNamespace(get_running_loop=lambda: loop))
    assert now_s + ticks.until_tick_s(period_s) == pytest.approx(end_s)

"""The pace of probes while the local bucket rejects every object."""

import pytest

from rmb_peer.bridges.core.rejections import Rejections


@pytest.mark.parametrize(("delay_s", "longest_s"), [(1, 128), (16, 600)])
def test_probes_slow_down_and_repeats_delay_no_new_object(delay_s, longest_s):
    rejections = Rejections()
    for _ in range(200):
        rejections.add(0, delay_s, is_repeat=True)
    probes_s = []
    for now_s in range(3600):
        assert rejections.allows(now_s, is_repeat=False)
        if rejections.allows(now_s, is_repeat=True):
            rejections.add(now_s, delay_s, is_repeat=True)
            probes_s.append(now_s)
    assert probes_s[:2] == [delay_s, 3 * delay_s]
    assert probes_s[-1] - probes_s[-2] == longest_s

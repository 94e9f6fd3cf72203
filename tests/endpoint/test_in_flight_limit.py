"""One sender can reach a shared limit, but cannot keep the others out."""

import pytest

from rmb_peer.endpoint.in_flight_limit import InFlightLimit


def entered(limit, sender, size_bytes):
    return sum(limit.enter(size_bytes, sender=sender) for _ in range(1000))


@pytest.mark.parametrize(("limits", "size_bytes"), [((64, 10**9), 1), ((10**9, 6400), 100)])
def test_others_get_a_share_of_a_bounded_reserve(limits, size_bytes):
    limit = InFlightLimit(*limits)
    assert [entered(limit, sender, size_bytes) for sender in range(1, 7)] == [64, 4, 4, 4, 4, 0]
    for _ in range(64):
        limit.leave(size_bytes, sender=1)
    assert (limit.used_bytes, entered(limit, 6, size_bytes)) == (16 * size_bytes, 48)

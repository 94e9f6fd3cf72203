"""Shares of a quota."""

from rmb_peer.direct.core.quota import Quota


def fill(quota, peer, size_bytes):
    return sum(quota.enter(peer, size_bytes) for _ in range(2000))


def test_a_peer_gets_one_share_of_items_and_of_bytes():
    quota = Quota(1024, 2**20, 4)
    assert (fill(quota, 1, 1), fill(quota, 2, 2**16)) == (256, 4)
    quota.leave(1, 1)
    assert fill(quota, 1, 1) == 1


def test_a_reserve_is_left_for_peers_that_use_little_and_the_total_holds():
    quota = Quota(1024, 2**20, 4)
    admitted = [fill(quota, peer, 1) for peer in range(100)]
    assert (admitted[:5], sum(admitted)) == ([256, 256, 256, 4, 4], 1024)

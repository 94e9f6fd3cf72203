"""When failures prove that a download makes no progress."""

from math import inf

from rmb_peer.bridges.core.standstills import PATIENCE_S, Standstills


def failing(*times_s):
    standstills = Standstills()
    for now_s in times_s:
        standstills.failed("one", now_s)
    return standstills


def test_neither_one_failure_nor_a_burst_is_a_standstill():
    assert not failing(0).proven(inf)
    assert not failing(*range(10)).proven(inf)
    assert failing(0, PATIENCE_S).proven(inf) == {"one"}


def test_failures_count_only_while_the_publisher_responds():
    assert not failing(0, 1000).proven(PATIENCE_S - 1)


def test_only_getting_further_than_before_is_progress():
    standstills = failing(0, PATIENCE_S)
    standstills.reached("one", 100, PATIENCE_S)
    assert not standstills.proven(inf)
    standstills.failed("one", 2 * PATIENCE_S)
    standstills.reached("one", 100, 2 * PATIENCE_S)
    assert standstills.proven(inf) == {"one"}


def test_failures_before_an_outage_do_not_count():
    standstills = failing(0, PATIENCE_S)
    standstills.excuse()
    standstills.failed("one", 1000)
    assert not standstills.proven(inf)

"""Journals that are replaced by an earlier copy, and wall clocks that are wrong."""

from unittest.mock import patch

import pytest

from rmb_peer.px.core import events as ev
from rmb_peer.px.core.acceptor import Acceptor
from rmb_peer.px.core.clocks import SKEW_MS_MAX
from rmb_peer.px.core.rejoin import Rejoin
from tests.simulation.px.chaos import Chaos
from tests.simulation.px.referee import Broken
from tests.simulation.px.timed import Timed

DAY_MS = 86_400_000


def running(names: str = "abc") -> Timed:
    cluster = Timed(names, 1)
    cluster.run(2)
    assert cluster.seconds_to_agree("a", "first", 2) < 2
    cluster.run(1)
    return cluster


def forgets_a_vote(*, noticed: bool) -> tuple[Timed, str, str, str]:
    """Only the leader and one follower had a confirmed message, and that follower goes back."""
    cluster = running()
    [leader] = cluster.leaders()
    forgetful, absent = sorted(set("abc") - {leader})
    copy = cluster[forgetful].copy()
    cluster.kill(absent)
    assert cluster.seconds_to_agree(leader, "confirmed", 2) < 2
    cluster.run(0.02)
    cluster[forgetful].roll_back(copy, noticed=noticed)
    cluster.link()
    return cluster, leader, forgetful, absent


@pytest.mark.parametrize("noticed", [True, False])
def test_a_member_that_went_back_waits_for_every_voter(noticed: bool) -> None:
    """Whether it knows that its directory is a copy, or the leader has seen its vote."""
    cluster, leader, forgetful, absent = forgets_a_vote(noticed=noticed)
    cluster[forgetful].expire()
    cluster.run(0 if noticed else 0.02)
    cluster.kill(leader)
    cluster.revive(absent)
    assert cluster.seconds_to_agree(forgetful, "another", 3) > 3
    assert not cluster[absent].member.replica.election.reaches
    cluster.revive(leader)
    cluster.run(3)
    assert [message[2] for message in cluster.referee.messages.values()] == [b"first", b"confirmed", b"another"]
    assert not cluster[forgetful].member.rejoin.token


def test_an_ordinary_start_does_not_wait_for_an_offline_voter() -> None:
    cluster = running()
    cluster.kill("c")
    cluster["b"].crash(0)
    cluster["b"].handle(ev.Verify(strict=False))
    cluster.link()
    assert cluster.seconds_to_agree("b", "next", 3) < 3


def test_a_cluster_whose_directories_were_all_moved_continues() -> None:
    cluster = running()
    for node in cluster.nodes:
        node.roll_back(node.copy())
    cluster.link()
    assert cluster.seconds_to_agree("b", "next", 3) < 3


def chaos(seeds: range) -> int:
    return sum(len(Chaos(seed, founded=True, rollbacks=True).run(3000).forgetful) for seed in seeds)


@pytest.mark.release
def test_no_invariant_breaks_when_journals_go_back() -> None:
    assert chaos(range(10)) > 10


@pytest.mark.slow
@pytest.mark.parametrize("omitted", [(Rejoin, "begin"), (Acceptor, "adopt")])
def test_the_simulator_finds_an_incomplete_recovery(omitted) -> None:
    with patch.object(*omitted, lambda *_, **__: []), pytest.raises(Broken):
        chaos(range(300))


@pytest.mark.parametrize("wrong_ms", [30 * DAY_MS, -30 * DAY_MS])
@pytest.mark.parametrize("names", ["a", "abc"])
def test_timestamps_recover_from_a_wrong_clock(names: str, wrong_ms: int) -> None:
    """With three voters the wrong clock is reported, and dates nothing."""
    cluster = running(names)
    leader, right_ms = cluster[cluster.leaders()[0]], 100 * DAY_MS
    for node in cluster.nodes:
        node.wall_ms = right_ms + wrong_ms * (node is leader)
    cluster.run(1)
    state = leader.member.replica.state
    cluster.seconds_to_agree(leader.name, "wrong", 1)
    assert len(leader.member.clocks.skews_ms(leader.now_s)) == len(names) - 1
    assert (abs(state.time_ms - right_ms) < SKEW_MS_MAX) == (names == "abc")
    leader.wall_ms = right_ms
    cluster.seconds_to_agree(leader.name, "right", 1)
    assert abs(state.time_ms - right_ms) < SKEW_MS_MAX
    assert not leader.member.clocks.skews_ms(leader.now_s)

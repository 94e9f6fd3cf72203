"""A cluster rests when nothing happens."""

import pytest

from rmb_peer.px.core.events import Unlinked
from rmb_peer.px.core.heartbeat import CALM_BEATS, REST_BEATS
from tests.simulation.px.cluster import Cluster


@pytest.fixture
def cluster():
    """Resting; c leads."""
    made = Cluster("abc")
    made.found()
    made.beat(CALM_BEATS + 5)
    assert made["c"].member.leads
    return made


def beats_to_wait(cluster):
    return [round((node.member.deadline() - node.now_s) / node.member._beat_s) for node in cluster.nodes]


def test_a_message_ends_the_rest_wherever_it_comes(cluster):
    assert beats_to_wait(cluster) == [REST_BEATS] * 3
    cluster.submit("a", "one")
    assert beats_to_wait(cluster) == [1, REST_BEATS, REST_BEATS]
    cluster.settle()
    assert beats_to_wait(cluster) == [1] * 3


def test_nobody_rests_while_a_member_is_silent(cluster):
    cluster.nodes.remove(cluster["c"])
    for _ in range(2 * CALM_BEATS):
        cluster.beat()
        assert beats_to_wait(cluster) == [1, 1]
    assert any(node.member.leads for node in cluster.nodes)


@pytest.mark.parametrize(("gone", "beats"), [("a", REST_BEATS), ("c", REST_BEATS), ("ab", 1), ("ac", 1)])
def test_a_majority_with_a_leader_rests_while_others_are_disconnected(cluster, gone, beats):
    for absent in [cluster[name] for name in gone]:
        cluster.nodes.remove(absent)
        for node in cluster.nodes:
            node.handle(Unlinked(absent.member.me))
    cluster.beat(3 * CALM_BEATS)
    assert set(beats_to_wait(cluster)) == {beats}
    cluster.submit("b" if gone != "ab" else "c", "one")
    cluster.settle()
    assert {node.member.replica.state.number for node in cluster.nodes} == {len(cluster.nodes) - 1}


def test_one_who_is_awake_replaces_the_leader_while_the_other_rests(cluster):
    cluster.nodes.remove(cluster["c"])
    cluster.submit("a", "one")
    for _ in range(5):
        cluster["a"].expire()
        cluster.settle()
    assert cluster["b"].member.replica.state.number == 1

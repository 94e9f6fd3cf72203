"""A writer is told that a message is missing only if the cluster had not acknowledged that message."""

import pytest

from rmb_peer.px.core import events as ev
from rmb_peer.px.core import messages as msg
from rmb_peer.px.core.entries import Submission
from tests.simulation.px.cluster import Cluster
from tests.simulation.px.test_transcripts import founded, lead


def write(cluster: Cluster, name: str, seq: int) -> None:
    cluster.referee.submitted[b"till", seq] = data = b"%d" % seq
    cluster[name].handle(ev.Submitted((Submission(b"till", seq, (data,), cluster[name].id),)))


def settle_among(cluster: Cluster, names: str) -> None:
    """Deliver the messages between these members, and lose all others."""
    ids = {cluster[name].id for name in names}
    cluster.sync(*names)
    while cluster.flying:
        sender, receiver, message = cluster.flying.pop(0)
        if {sender, receiver} <= ids:
            cluster.hand_over(sender, receiver, message)
            cluster.sync(*names)


def led_by_a(names: str) -> Cluster:
    """Return a cluster that has committed the writer's first message."""
    cluster = founded(names)
    lead(cluster, "a", *names[1:])
    cluster.beat(3)
    write(cluster, "a", 1)
    cluster.beat(3)
    assert cluster["a"].member.leads
    return cluster


@pytest.mark.parametrize("name", "ab", ids=["at the former leader", "at its follower"])
def test_a_former_leader_denies_no_acknowledged_message(name: str) -> None:
    cluster = led_by_a("abcde")
    lead(cluster, "c", "d", "e")
    for seq in (2, 3, 4):
        write(cluster, "c", seq)
        settle_among(cluster, "cde")
    for _ in range(3):
        for other in "cde":
            cluster[other].expire()
        settle_among(cluster, "cde")
    assert (b"till", 4) in cluster.referee.told
    assert cluster["a"].member.leads

    cluster.referee.told.clear()
    write(cluster, name, 4)
    settle_among(cluster, "ab")
    cluster.beat(10)
    assert not cluster.referee.gaps
    assert (b"till", 4) in cluster.referee.told


@pytest.mark.parametrize("name", "ab", ids=["at the leader", "at a follower"])
def test_a_missing_message_is_reported(name: str) -> None:
    cluster = led_by_a("abc")
    write(cluster, name, 4)
    cluster.settle()
    assert cluster.referee.gaps == [(4, 2)]


def test_a_confirmation_does_not_apply_to_later_messages() -> None:
    cluster = led_by_a("abc")
    write(cluster, "b", 4)
    for way, kind in ("ba", msg.Submit), ("ab", msg.Expected), ("ba", msg.AskMark), ("ac", msg.Confirm):
        cluster.pass_on(way, kind)
    cluster.pass_on("ca", msg.Confirmed)
    [late] = [sent for sent in cluster.flying if type(sent[2]) is msg.MarkIs]
    for seq in (2, 3):
        write(cluster, "a", seq)
        settle_among(cluster, "ac")
    write(cluster, "b", 5)
    cluster.hand_over(*late)
    assert cluster.referee.gaps == [(4, 2)]

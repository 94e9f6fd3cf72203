"""A voter that could only throw proposals away gets none, unless the majority needs it."""

import pytest

from rmb_peer.px.core import membership
from rmb_peer.px.core.messages import Accept, Beat, Beaten, Decided, Want
from tests.simulation.px.cluster import Cluster


class Lagging(Cluster):
    """While it `lags`, a hears nothing but beats."""

    lags = False

    def hand_over(self, sender, receiver, message):
        if not self.lags or receiver != self["a"].id or type(message) in (Beat, Beaten):
            super().hand_over(sender, receiver, message)

    def audience(self, data):
        self.submit("c", data)
        names = sorted(receiver[0] for _, receiver, message in self.flying if type(message) is Accept)
        self.beat()
        return "".join(names)


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(membership, "FAR_SLOTS", 3)
    made = Lagging("abc")
    made.found()
    made.beat(3)
    made.lags = True
    audiences = [made.audience(str(number)) for number in range(10)]
    assert (audiences[0], audiences[-1]) == ("ab", "b")
    return made


def test_it_takes_part_again_when_it_has_caught_up(cluster):
    cluster.lags = False
    cluster.beat(10)
    assert cluster.audience("again") == "ab"
    assert cluster["a"].member.replica.state.number == 11


def test_it_is_asked_when_the_other_voter_is_gone(cluster):
    cluster.nodes.remove(cluster["b"])
    cluster.beat(5)
    assert "a" in cluster.audience("needed")


@pytest.mark.parametrize("outdated_by", ["the entries themselves", "another leader"])
def test_a_question_that_is_outdated_holds_up_no_other(outdated_by):
    """No time passes here, so nothing is repeated."""
    cluster = Lagging("abc")
    cluster.found()
    cluster.beat(3)

    def missed(data):
        cluster.submit("c", data)
        [proposal] = [sent for sent in cluster.flying if sent[1] == cluster["a"].id]
        cluster.lags = True
        cluster.settle()
        cluster.lags = False
        return proposal, (*proposal[:2], Decided(proposal[2].ballot, proposal[2].first))

    proposal, mark = missed("one")
    cluster.hand_over(*mark)
    assert type(cluster.flying.pop()[2]) is Want
    if outdated_by == "another leader":
        cluster.stand("b")
    else:
        cluster.flying += [proposal, mark]
        cluster.settle()
        missed("two")
    cluster.settle()
    cluster.submit("b", "last")
    cluster.settle()
    assert cluster["a"].member.replica.state.number == cluster["b"].member.replica.state.number > 1

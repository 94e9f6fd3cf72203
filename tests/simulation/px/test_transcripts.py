"""Written runs in which one rule decides: without it two entries are chosen for one slot, with it one.

Random runs hardly ever get there. `pass_on("ab", X)`: the messages X from a to b arrive.
"""

from collections.abc import Callable
from contextlib import nullcontext
from unittest.mock import patch

import pytest

from rmb_peer.px.core.leader import Leader
from rmb_peer.px.core.messages import Accept, Accepted, Beat, Beaten, Chosen, Decided, Prepare, Promise, Want
from tests.simulation.px.cluster import Cluster
from tests.simulation.px.mistakes import without
from tests.simulation.px.referee import Broken


def founded(names: str) -> Cluster:
    """A cluster at rest, with everything forgotten that was on its way."""
    cluster = Cluster(names)
    cluster.found()
    cluster.beat(3)
    return cluster


def lead(cluster: Cluster, name: str, *followers: str) -> None:
    """A member gets the promises of these."""
    cluster.stand(name)
    cluster.sync(name)
    for follower in followers:
        cluster.pass_on(name + follower, Prepare)
        cluster.sync(follower)
        cluster.pass_on(follower + name, Promise)


def store(cluster: Cluster, leader: str, follower: str) -> None:
    """One follower gets what the leader proposes, and has it on its disk."""
    cluster.pass_on(leader + follower, Accept)
    cluster.sync(follower)


def votes_across_ballots(cluster: Cluster) -> None:
    """Five voters. b's vote for the first proposal arrives when a leads again and proposes something else."""
    lead(cluster, "a", "b", "c")
    cluster.submit("a", "X")
    cluster.sync("a")
    store(cluster, "a", "b")
    late = [sent for sent in cluster.flying if type(sent[2]) is Accepted]
    cluster.flying.clear()

    lead(cluster, "c", "d", "e")
    cluster.submit("c", "Z")
    cluster.sync("c")
    cluster.flying.clear()

    cluster.stand("a")  # its number is that of c's ballot; the next one is higher
    lead(cluster, "a", "b", "c")
    cluster.sync("a")
    store(cluster, "a", "c")
    cluster.pass_on("ca", Accepted)
    for sent in late:
        cluster.hand_over(*sent)
    cluster.flying.clear()

    lead(cluster, "e", "b", "d")
    cluster.sync("e")
    store(cluster, "e", "b")
    store(cluster, "e", "d")


def ballot_used_twice(cluster: Cluster) -> None:
    """Three voters. a asks for promises, proposes what b reports, forgets that, and begins again."""
    lead(cluster, "c", "a")
    cluster.submit("c", "X")
    store(cluster, "c", "b")
    cluster["c"].crash(0)
    cluster.flying.clear()

    cluster.stand("a")
    for follower in "bc":
        cluster.pass_on("a" + follower, Prepare)
        cluster.sync(follower)
    cluster.pass_on("ba", Promise)
    cluster.pass_on("ca", Promise, copies=True)
    store(cluster, "a", "b")
    cluster["a"].crash(0)
    cluster.stand("a")
    cluster.sync("a")
    cluster.pass_on("ca", Promise)
    cluster.submit("a", "Y")
    cluster.sync("a")
    store(cluster, "a", "c")
    cluster.pass_on("ca", Accepted)
    cluster.pass_on("ab", Decided)


def one_voter(cluster: Cluster) -> None:
    """a is the only voter and proposes to its reader b before it can be sure of its own ballot."""
    cluster.stand("a")
    cluster.sync("a")
    cluster.settle()
    cluster.change("a", "a")
    cluster.settle()
    cluster.submit("a", "W")
    cluster.settle()

    cluster.stand("a")
    cluster.submit("a", "X")
    store(cluster, "a", "b")
    cluster["a"].crash(0)
    cluster.link()
    cluster.flying.clear()
    cluster.stand("a")
    cluster.sync("a")
    cluster.submit("a", "Y")
    cluster.sync("a")
    cluster.pass_on("ab", Decided)


def mark_above_a_proposal(cluster: Cluster) -> None:
    """Five voters. a proposed X in vain, and learns from e that the slot holds Y. b has only X."""
    lead(cluster, "a", "b", "c")
    cluster.submit("a", "X")
    store(cluster, "a", "b")
    cluster.flying.clear()

    lead(cluster, "c", "d", "e")
    cluster.submit("c", "Y")
    cluster.sync("c")
    for follower in "de":
        store(cluster, "c", follower)
        cluster.pass_on(follower + "c", Accepted)
        cluster.pass_on("c" + follower, Decided)
    cluster["a"].expire()
    cluster.pass_on("ae", Beat)
    cluster.pass_on("ea", Beaten)
    cluster.pass_on("ae", Want)
    cluster.pass_on("ea", Chosen)
    cluster.pass_on("ab", Decided)


def two_reports(cluster: Cluster) -> None:
    """Three voters. a has X, which nobody else stored; Z is chosen by b and c. Then a leads again and hears from b."""
    lead(cluster, "a", "b")
    cluster.submit("a", "X")
    cluster.sync("a")
    cluster.flying.clear()

    lead(cluster, "b", "c")
    cluster.submit("b", "Z")
    cluster.sync("b")
    store(cluster, "b", "c")
    cluster.flying.clear()

    cluster.stand("a")
    lead(cluster, "a", "b")
    cluster.sync("a")
    store(cluster, "a", "b")


def above_a_configuration(cluster: Cluster) -> None:
    """b has let d and e vote in place of a and c, and X is chosen by the new voters. a has heard of nothing."""
    lead(cluster, "b", "a", "c", "d")
    cluster.change("b", "abc")
    cluster.settle()
    cluster.change("b", "bde")
    store(cluster, "b", "c")
    cluster.sync("b")
    cluster.pass_on("cb", Accepted)
    cluster["b"].expire()
    for new in "de":
        cluster.pass_on("b" + new, Prepare)
        cluster.sync(new)
        cluster.pass_on(new + "b", Promise)
    cluster.flying.clear()
    cluster.submit("b", "X")
    for new in "de":
        store(cluster, "b", new)
    cluster.flying.clear()

    lead(cluster, "a", "c")
    cluster.submit("a", "Y")
    cluster.sync("a")
    for new in "de":
        store(cluster, "a", new)


def below_a_mark(cluster: Cluster) -> None:
    """Three voters. a knows that X is chosen, so its promise does not report it. c has heard of nothing."""
    lead(cluster, "a", "b")
    cluster.submit("a", "X")
    cluster.sync("a")
    store(cluster, "a", "b")
    cluster.pass_on("ba", Accepted)
    cluster.flying.clear()

    lead(cluster, "c", "a")
    cluster.submit("c", "Y")
    cluster.sync("c")
    store(cluster, "c", "b")


TRANSCRIPTS: dict[str, tuple[str, Callable[[Cluster], None]]] = {
    "R4: votes for one slot are added up across ballots": ("abcde", votes_across_ballots),
    "R6: prepare leaves before the own promise is on the disk": ("abc", ballot_used_twice),
    "R6: the own promise counts before it is on the disk": ("abc", one_voter),
    "R3: any reported entry instead of the one with the highest ballot": ("abc", two_reports),
    "R8: a leader proposes where a promise says nothing": ("abc", below_a_mark),
    "R7: no barrier": ("abcde", above_a_configuration),
    "R5: a leader tells a mark above what it proposed in vain": ("abcde", mark_above_a_proposal),
}


@pytest.mark.parametrize("rule", TRANSCRIPTS)
@pytest.mark.parametrize("kept", [True, False], ids=["with", "without"])
def test_one_rule_decides(rule: str, kept: bool) -> None:
    """The same steps, with and without the rule."""
    names, transcript = TRANSCRIPTS[rule]
    cluster = founded(names)
    cluster.referee.strict = False
    # Batches wait for the disk, which would hide the mistake; safety must not depend on that.
    with patch.object(Leader, "_lets_batch_grow", lambda _: False):
        with nullcontext() if kept else without(rule), nullcontext() if kept else pytest.raises(Broken):
            transcript(cluster)
        if kept:
            cluster.beat(10)
            assert len({node.member.replica.state.digest for node in cluster.nodes}) == 1
            assert cluster.nodes[0].member.replica.state.number > 0

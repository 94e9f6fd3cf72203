"""Short simulations of both profiles. Seconds of processor time.

Everything follows from the seed, so that a test gives the same figures every time until the core changes.
"""

import pytest

from tests.simulation.gossip.checking import broken, run, scenario
from tests.simulation.gossip.steps import Bootstrap, Crash, Faults, Idle, Look, Rounds
from tests.simulation.gossip.story import play


@pytest.mark.ci_rows("GossipSingle-n20-r30-4")
@pytest.mark.parametrize(
    ("name", "seeds"),
    [
        ("GossipSingle-n20-r30", 4),
        ("GossipSingle-n100-r30", 1),
        ("GossipMulti-n20-r30", 4),
        ("GossipMulti-n100-r30", 1),
    ],
)
@pytest.mark.slow
def test_nothing_is_missed_with_either_wire(name: str, seeds: int) -> None:
    """The scenarios of iroh-gossip's simulator."""
    assert broken(run(scenario("anchor", name, seeds=seeds))) == []


@pytest.mark.release
def test_nothing_is_missed_when_all_send() -> None:
    """The same for GossipAll, with fewer rounds."""
    assert broken(run(scenario("anchor", "GossipAll-n20-r30", seeds=4, steps=(Bootstrap(), Rounds(6, "all"))))) == []


@pytest.mark.ci_rows("membership")
@pytest.mark.parametrize("name", ["membership", "multiple-senders", "single-sender"])
@pytest.mark.slow
def test_what_iroh_gossip_asserts_holds_for_both_wires(name: str) -> None:
    """Nobody isolated, nothing missed, bounded hops and redundancy."""
    assert broken(run(scenario("assertions", name, seeds=1))) == []


@pytest.mark.slow
def test_same_seed_same_run_and_another_seed_another() -> None:
    """A run can be repeated exactly; its seed is what makes it."""
    wanted = scenario("anchor", "GossipMulti-n20-r30")
    one, again, other = (play(wanted, "ours", seed) for seed in (1, 1, 2))
    assert (one.measures, one.rounds, one.events) == (again.measures, again.rounds, again.events)
    assert one.rounds != other.rounds


@pytest.mark.release
def test_ours_repairs_what_loss_takes() -> None:
    """5 % loss: nothing missed within 3 s."""
    steps = (Bootstrap(), Faults(loss=0.05), Rounds(20, deadline_s=3, pause_s=5), Look())
    assert broken(run(scenario("loss", "loss-05-n100", profiles=("ours",), seeds=1, steps=steps))) == []


@pytest.mark.release
def test_ours_heals_after_half_of_the_nodes_crash_silently() -> None:
    """One component, no dead neighbour, everything delivered."""
    steps = (
        Bootstrap(),
        Rounds(5, label="before", pause_s=1),
        Crash(0.5),
        Idle(60),
        Rounds(5, deadline_s=3, pause_s=1, label="later"),
        Look("end"),
    )
    assert broken(run(scenario("crash", "silent-50-n100", profiles=("ours",), seeds=1, steps=steps))) == []


@pytest.mark.ci_rows("equal-payloads")
@pytest.mark.slow
@pytest.mark.parametrize("name", ["equal-payloads", "neighbors-only", "leave", "disorder", "ordered", "late-joiners"])
def test_ours_on_rough_ground(name: str) -> None:
    """Equal payloads, messages for neighbours, leaving; messages that come twice and out of order. 40 nodes."""
    assert broken(run(scenario("rough", name, profiles=("ours",), seeds=1, nodes=40))) == []

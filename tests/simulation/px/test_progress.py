"""As soon as some member reaches a majority, messages are agreed, whatever else stays broken."""

from itertools import combinations

import pytest

from rmb_peer.px.core import events as ev
from tests.simulation.px.timed import BEAT_S, Timed

ENOUGH_S = 20 * BEAT_S


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_a_healthy_majority_is_enough(seed: int) -> None:
    """Cuts, crashes and pauses at random; then a majority is connected, and everything else stays as it is."""
    cluster = Timed("abcde", seed)
    cluster.run(1)
    names, r = "abcde", cluster.random
    for step in range(8):
        cluster.cut = {(one, other) for one in names for other in names if r.random() < 0.4}
        for name in names:
            (cluster.kill if r.random() < 0.3 else cluster.revive)(name)
        living = [name for name in names if name not in cluster.down]
        for name in living:
            cluster[name].truncate()
            if r.random() < 0.3:
                cluster[name].compact()
        if living:
            cluster.submit(r.choice(living), f"step {step}")
        cluster.run(r.uniform(0.05, 0.8))
    healthy = r.sample(names, 3)
    for name in healthy:
        cluster.revive(name)
    cluster.cut -= {(one, other) for one in healthy for other in healthy}
    assert cluster.seconds_to_agree(healthy[0], "new", ENOUGH_S) < ENOUGH_S, f"seed {seed}"


@pytest.mark.long_simulation
@pytest.mark.timeout(7200)
def test_a_healthy_majority_is_enough_in_long_runs() -> None:
    """2,000 seeds."""
    for seed in range(1000, 3000):
        test_a_healthy_majority_is_enough(seed)


@pytest.mark.parametrize("trouble", ["full", "stuck"])
def test_a_leader_whose_disk_fails_is_replaced(trouble: str) -> None:
    """Though it answers every beat."""
    cluster = Timed("abc", 6)
    cluster.run(1)
    [leader] = cluster.leaders()
    if trouble == "full":
        cluster[leader].handle(ev.DiskFull(True))
    else:
        cluster[leader].sync = lambda _: None
    other = next(name for name in "abc" if name != leader)
    for data in ("one", "two"):
        assert cluster.seconds_to_agree(other, data, ENOUGH_S) < ENOUGH_S


@pytest.mark.ci_rows("1.5")
@pytest.mark.slow
@pytest.mark.parametrize("disk_s", [1.5, 5])
def test_slow_disks_everywhere_commit_and_a_single_one_does_not_lead(disk_s: float, seed: int = 6) -> None:
    cluster = Timed("abc", seed)
    cluster.run(1)
    cluster.slow_disks_s = dict.fromkeys("abc", disk_s)
    for number in range(6):
        assert cluster.seconds_to_agree("a", str(number), 40 * disk_s) < 40 * disk_s
    [leader] = cluster.leaders()
    cluster.slow_disks_s = {leader: disk_s}
    for number in range(3):
        cluster.submit("a", f"later {number}")
        cluster.run(4 * disk_s)
    assert cluster.leaders() not in ([], [leader])


def test_a_new_leader_gets_everything_that_waits_at_once() -> None:
    """Not one batch for each time-out."""
    cluster = Timed("abc", 7)
    cluster.run(1)
    [leader] = cluster.leaders()
    cluster.kill(leader)
    survivor = next(name for name in "abc" if name != leader)
    for number in range(2100):
        cluster.submit(survivor, str(number))
    assert cluster.seconds_to_agree(survivor, "last", 1.0) < 1.0


def test_one_of_two_dead_voters_can_be_removed_under_load() -> None:
    """Neither the other one nor proposals that are always open keep the change waiting."""
    cluster = Timed("abcde", 8)
    cluster.run(1)
    [leader] = cluster.leaders()
    gone, dead = [name for name in "abcde" if name != leader][:2]
    for name in (gone, dead):
        cluster.kill(name)
        cluster.unlink(cluster[name].id)
    for number in range(100):
        cluster.seconds_to_agree(leader, str(number), 0.001)
        if number == 30:
            cluster.change(leader, "abcde".replace(gone, ""))
    assert len(cluster[leader].member.replica.voters()) == 4


@pytest.mark.parametrize("centre", ["a", "leader"])
def test_one_member_that_reaches_everybody_is_enough(centre: str) -> None:
    """The leader loses its majority; one member reaches all, the others only that one."""
    cluster = Timed("abcde", 1)
    cluster.run(1)
    [leader] = cluster.leaders()
    middle = leader if centre == "leader" else next(name for name in "abcde" if name != leader)
    cluster.connect(*(middle + name for name in "abcde" if name != middle))
    for name in "abcde":
        assert cluster.seconds_to_agree(name, f"from {name}", ENOUGH_S) < ENOUGH_S


def test_a_chain_is_enough() -> None:
    """a - b - c: neither end disturbs the other for ever."""
    cluster = Timed("abc", 2)
    cluster.run(1)
    cluster.connect("ab", "bc")
    assert cluster.seconds_to_agree("b", "first", ENOUGH_S) < ENOUGH_S
    cluster.run(2)
    leader = cluster["b"].member.replica.election.leader
    cluster.run(5)
    assert cluster["b"].member.replica.election.leader == leader, "the lead wanders"
    for name in "abc":
        assert cluster.seconds_to_agree(name, f"from {name}", ENOUGH_S) < ENOUGH_S


def test_the_only_electable_member_may_have_an_old_log() -> None:
    """It was away while the others agreed; now only it reaches a majority."""
    cluster = Timed("abcde", 3)
    cluster.run(1)
    [leader] = cluster.leaders()
    old = next(name for name in "abcde" if name != leader)
    others = [name for name in "abcde" if name != old]
    cluster.connect(*("".join(pair) for pair in combinations(others, 2)))
    for number in range(100):
        assert cluster.seconds_to_agree(leader, f"{number}", ENOUGH_S) < ENOUGH_S
    cluster.connect(*(old + name for name in others))
    assert cluster.seconds_to_agree(old, "new", ENOUGH_S) < ENOUGH_S


@pytest.mark.parametrize("seed", range(10))
def test_a_killed_leader_is_replaced_within_a_second(seed: int) -> None:
    """From the kill to the next confirmed message, at 100 ms a beat."""
    cluster = Timed("abc", seed)
    cluster.run(1 + seed / 77)
    [leader] = cluster.leaders()
    cluster.kill(leader)
    survivor = next(name for name in "abc" if name != leader)
    assert cluster.seconds_to_agree(survivor, "next", 1.0) < 1.0


def test_a_member_with_a_new_disk_votes_again() -> None:
    """Without a command, and soon enough that the next one may lose its disk."""
    cluster = Timed("abc", 4)
    cluster.run(1)
    for name in "abc":
        assert cluster.seconds_to_agree("a", f"before {name}", ENOUGH_S) < ENOUGH_S
        old = cluster[name].id
        cluster[name].blank()
        cluster.unlink(old)
        cluster.link()
        cluster.run(1)
        assert cluster[name].id in cluster[name].member.replica.voters()
    assert cluster.seconds_to_agree("b", "after", ENOUGH_S) < ENOUGH_S


def test_a_member_that_stops_hands_the_lead_over() -> None:
    """The next message is agreed at once."""
    cluster = Timed("abc", 5)
    cluster.run(1)
    [leader] = cluster.leaders()
    cluster.stop(leader)
    cluster.run(0.02)
    survivor = next(name for name in "abc" if name != leader)
    assert cluster.seconds_to_agree(survivor, "next", 0.05) < 0.05

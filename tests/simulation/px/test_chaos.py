"""Safety under every fault at random; and what the same runs find when a rule is left out."""

from collections import Counter

import pytest

from tests.simulation.px.chaos import Chaos
from tests.simulation.px.mistakes import MISTAKES, without
from tests.simulation.px.referee import Broken
from tests.simulation.px.test_transcripts import TRANSCRIPTS

RARE = {
    "R9: a majority founds the cluster": {"founded": False, "often": "disk_is_lost"},
}
"""Where a mistake needs a certain kind of trouble."""

FIRST_SEED = {"R5: a mark is believed without comparing ballots": 356}
"""Where the search begins, if few seeds find a mistake."""

SEEDS_MAX = 600


def run(seeds: range, steps: int) -> Counter:
    """What has happened in all. A failure names the seed."""
    seen = Counter()
    for seed in seeds:
        try:
            referee = Chaos(seed).run(steps)
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
        seen.update(steps=steps, slots=len(referee.chosen), messages=len(referee.messages), snapshots=referee.installed)
    return seen


@pytest.mark.release
@pytest.mark.parametrize("first", range(0, 60, 20))
def test_no_invariant_breaks(first: int) -> None:
    """In runs that get somewhere."""
    seen = run(range(first, first + 20), 3000)
    assert seen["messages"] > 100
    assert seen["snapshots"] > 0


@pytest.mark.slow
@pytest.mark.parametrize("rule", [rule for rule in MISTAKES if rule not in TRANSCRIPTS])
def test_a_rule_that_is_left_out_is_found(rule: str) -> None:
    """By a run that ends in `Broken`. The rules that random runs hardly reach have transcripts."""
    with without(rule), pytest.raises(Broken):
        for seed in range(SEEDS_MAX):
            Chaos((FIRST_SEED.get(rule, 0) + seed) % SEEDS_MAX, **RARE.get(rule, {})).run(1500)


@pytest.mark.long_simulation
@pytest.mark.timeout(7200)
@pytest.mark.parametrize("first", range(10_000, 16_000, 1000))
def test_no_invariant_breaks_in_long_runs(first: int) -> None:
    """6,000 seeds of 5,000 steps; `-s` shows what has happened."""
    print(dict(run(range(first, first + 1000), 5000)))

"""Seeds of simulations, of which the ordinary run takes only the first."""

import pytest


def mostly_slow(seeds, ordinary=1):
    return [
        seed if index < ordinary else pytest.param(seed, marks=pytest.mark.slow) for index, seed in enumerate(seeds)
    ]

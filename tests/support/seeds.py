"""Seeds of simulations, and of the keys, ids and words that a test draws."""

import os
import random
from contextlib import contextmanager
from itertools import count

import pytest
from blake3 import blake3

SEED = os.environ.get("RMB_TEST_SEED", "0")

_SYSTEM = os.urandom


def _draw_from(source):
    os.urandom = random._urandom = source  # the second serves `secrets`


os.register_at_fork(after_in_child=lambda: _draw_from(_SYSTEM))  # or two children would make the same key


@contextmanager
def seeded(name):
    """Make this process's random values depend only on `SEED` and `name`."""
    numbers = count()
    random.seed(f"{SEED} {name}")
    _draw_from(lambda size: blake3(f"{SEED} {name} {next(numbers)}".encode()).digest(size))
    try:
        yield
    finally:
        _draw_from(_SYSTEM)


def mostly_slow(seeds, ordinary=1):
    """Let the ordinary run take only the first seeds of a simulation."""
    return [
        seed if index < ordinary else pytest.param(seed, marks=pytest.mark.slow) for index, seed in enumerate(seeds)
    ]

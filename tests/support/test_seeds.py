"""A test's random values are fixed, but not shared with other tests or with child processes."""

import os
import random
import secrets

from tests.support.seeds import seeded


def drawn(name):
    with seeded(name):
        return [os.urandom(8), os.urandom(8), secrets.token_hex(), random.random()]


def test_the_values_depend_on_the_name_alone():
    assert drawn("one") == drawn("one")
    assert len({*drawn("one"), *drawn("another")}) == 8

"""These tests use the package `iroh`: `tests/direct/test_on_loopback.py` runs them in a network of their own."""

import pytest

from tests.support.own_network import is_alone

collect_ignore_glob = [] if is_alone() else ["test_*.py"]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup():
    """pytest collects a file that the command line names, even if it is ignored."""
    if not is_alone():
        pytest.skip("iroh needs a network of its own: run tests/direct/test_on_loopback.py")

"""Most benchmarks run only by hand, so nothing else notices when a module that one needs has moved."""

import importlib
import pkgutil

import pytest

from tests import benchmarks

NAMES = [one.name for one in pkgutil.iter_modules(benchmarks.__path__) if not one.name.startswith(("test_", "_"))]


@pytest.mark.slow
@pytest.mark.parametrize("name", NAMES)
def test_a_benchmark_can_be_imported(name):
    importlib.import_module(f"{benchmarks.__name__}.{name}")

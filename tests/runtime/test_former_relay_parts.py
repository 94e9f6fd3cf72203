"""The released constructors of the relay's parts still take their arguments."""

from pkgutil import resolve_name

import pytest

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")


@pytest.mark.parametrize("module", ["relay.readiness", "relay.monitoring.readiness"])
def test_readiness(module):
    readiness = resolve_name(f"{module}:Readiness")(pytest.fail, lambda: 0.0)
    assert readiness.latest()[0] == 200
    readiness.is_retired = lambda: True
    assert readiness.latest()[0] == 503

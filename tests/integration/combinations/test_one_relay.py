"""Every feature in a network with one relay."""

import pytest

from tests.integration.combinations.cells import cells_of
from tests.integration.combinations.setups import one_relay

pytestmark = pytest.mark.release

net, test_cell = cells_of(one_relay)

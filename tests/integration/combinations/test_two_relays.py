"""Every feature in a network with two relays."""

import pytest

from tests.integration.combinations.cells import cells_of
from tests.integration.combinations.setups import two_relays

pytestmark = pytest.mark.release

net, test_cell = cells_of(two_relays)

"""Every feature in a network whose relays share the registry through px."""

import pytest

from tests.integration.combinations.cells import cells_of
from tests.integration.combinations.setups import px_shared

pytestmark = pytest.mark.release

net, test_cell = cells_of(px_shared)

"""Every feature while the primary of two relays is down."""

import pytest

from tests.integration.combinations.cells import cells_of
from tests.integration.combinations.setups import primary_down

pytestmark = pytest.mark.release

net, test_cell = cells_of(primary_down)

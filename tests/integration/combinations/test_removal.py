"""Every feature after a site that uses it was removed."""

import pytest

from tests.integration.combinations.cells import cells_of
from tests.integration.combinations.setups import removal

pytestmark = pytest.mark.release

net, test_cell = cells_of(removal)

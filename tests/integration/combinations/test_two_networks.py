"""Every feature between two partner networks, and then the end of their partnership."""

import pytest

from tests.integration.combinations import features
from tests.integration.combinations.cells import cells_of
from tests.integration.combinations.setups import two_networks

pytestmark = pytest.mark.slow

net, test_cell = cells_of(two_networks)


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.timeout(600)
async def test_the_end_of_the_partnership(net):
    await features.everything_stops_with_the_partnership(net)

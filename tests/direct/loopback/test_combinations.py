"""The row of direct links in the table of `tests/integration/combinations/`."""

import pytest

from tests.integration.combinations.cells import check, prepared
from tests.integration.combinations.features import direct_links
from tests.integration.combinations.table import SETUPS, column

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("setup", SETUPS)
async def test_direct_links(setup):
    async with prepared(setup, [direct_links]) as net:
        await check(net, direct_links, column(setup)[direct_links])

"""Turns a column of the table into tests that share one running setup."""

import asyncio
import re
from contextlib import aclosing, asynccontextmanager

import pytest
import pytest_asyncio

from tests.integration.combinations import features
from tests.integration.combinations.machines import CommandFailed
from tests.integration.combinations.setups import running
from tests.integration.combinations.table import OK, OUT, TABLE, Rejected, Relayed, Unaffected, column
from tests.support.waiting import PATIENCE_S

THROUGH_RELAYS = [feature for feature in TABLE if feature is not features.direct_links]
"""Direct links would hide faults of the relays, and need a network namespace: see `tests/direct/loopback/`."""


@asynccontextmanager
async def prepared(setup, chosen):
    """Run a setup. If it has a shop to remove, do that while the shop is using all `chosen` features."""
    async with running(setup, direct_links=features.direct_links in chosen) as net:
        net.in_use = {}
        if net.leaver is not None:
            for feature in reversed(chosen):  # first those that restart programs
                net.in_use[feature] = await net.stack.enter_async_context(aclosing(feature(net, net.leaver)))
                await asyncio.wait_for(anext(net.in_use[feature]), 2 * PATIENCE_S)
            await net.remove_leaver()
        yield net


async def check(net, feature, expected):
    async with asyncio.timeout(2 * PATIENCE_S):
        match expected:
            case Rejected(reason=reason):
                with pytest.raises(CommandFailed, match=re.compile(reason, re.DOTALL)):
                    await _works(net, feature, net.shop)
                await features.calls_work(net, net.shop)
            case Relayed():
                await features.works_without_direct_links(net)
            case Unaffected():
                await _works(net, feature, net.leaver)
            case _ if expected == OUT:
                assert await anext(net.in_use[feature], "ended") == "ended"
                await _works(net, feature, net.shop)
                assert [one for site in net.sites for one in site.received if one.startswith(features.LATE)] == []
            case _:
                assert expected == OK and net.leaver is None
                await _works(net, feature, net.shop)


async def _works(net, feature, shop):
    async with aclosing(feature(net, shop)) as steps:
        await anext(steps)


def cells_of(setup):
    """Return a fixture, which the test file must name `net`, and the test of the setup's cells."""

    @pytest_asyncio.fixture(scope="module", loop_scope="module")
    async def net(request):
        selected = [item for item in request.session.items if item.module is request.module]
        cells = [item.callspec.params["feature"] for item in selected if item.originalname == "test_cell"]
        async with prepared(setup, cells) as ready:
            yield ready

    @pytest.mark.asyncio(loop_scope="module")
    @pytest.mark.timeout(600)  # the first one includes the setup
    @pytest.mark.parametrize("feature", THROUGH_RELAYS)
    async def test_cell(net, feature):
        await check(net, feature, column(setup)[feature])

    return net, test_cell

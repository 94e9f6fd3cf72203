"""An ordinary day and night raise no alarm, and no warning either."""

import asyncio

import pytest

from tests.gateway.stories.steps import (
    WEEK_S,
    address,
    call,
    manage,
    pop,
    reload,
    restart,
    serve,
    sites,
)
from tests.support.stepped.stories import clock, story

pytestmark = pytest.mark.release


@story
async def test_harmless_events_are_no_problem(network):
    hq, shop = await sites(network, "hq", "shop")

    async def quiet(seconds, *watched):
        for _ in range(seconds // 5):
            await asyncio.sleep(5)
            problems = [site.listed() for site in watched]
            assert not any(problems)

    # The shop makes two typos.
    reload(hq, allow=("shop:price",))
    for destination, command in (("hq", "prize"), ("qh", "price")):
        await shop.send(destination, command)
        assert (await pop(shop))["err"]
    await call(shop, "hq", hq)
    await quiet(10, hq, shop)

    # It closes for the night, and its orders can wait.
    await shop.stop()
    for number in range(20):
        await hq.send("shop", "order", json=number, keep=WEEK_S, one_way=True)
    await quiet(90, hq)
    clock().leap(12 * 3600)
    await asyncio.sleep(30)  # the leap has ended every connection
    await quiet(30, hq)

    # In the morning, one worker handles the backlog.
    await shop.start()
    for number in range(20):
        assert await serve(shop, "order") == number
        await quiet(5, hq, shop)

    # The operator restarts a gateway, and extends the network.
    await restart(hq, allow=("shop:price",))
    await quiet(10, hq, shop)
    await manage(network, "group", "add", "shops", "shop")
    kiosk = await network.site("kiosk", http=address())
    await quiet(10, hq, shop, kiosk)
    await call(shop, "hq", hq)
    assert not await shop.redis.exists("msgbus.order")

"""Durable messages for one site keep their order, whether they name it, its twin id or its group."""

import pytest

from rmb_peer.durable import keys
from rmb_peer.durable.accepting import intake
from tests.integration import test_following_relays
from tests.integration.test_new_name_holder import has, run, send

pytestmark = pytest.mark.release

network = test_following_relays.network
short_times = test_following_relays.short_times


@pytest.mark.parametrize("fields", [{}, {"ordering_key": "orders"}])
async def test_a_name_that_is_first_used_offline_keeps_its_place(network, monkeypatch, fields):
    monkeypatch.setattr(intake, "LOOKUP_S_MAX", 0.1)
    porto = await network.site("porto")
    office = await network.site("office")
    await run(network, "group", "add", "shops", "porto")
    await send(office, "@shops", "0")
    await has(porto, "0")
    await network.primary.stop()
    for text, to in zip("123456", ("nobody", "porto", "@shops", "porto", porto.id, "porto"), strict=True):
        await send(office, to, text, **fields)
    assert await office.redis.keys(keys.QUEUE_PREFIX + "porto*")
    await network.primary.start()
    await has(porto, *"023456")

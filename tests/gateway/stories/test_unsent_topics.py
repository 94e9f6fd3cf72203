"""Topic messages that became dead letters at their offline author are reported until they are resent or given up."""

import pytest

from rmb_peer.gossip import outbox
from rmb_peer.queues import keys
from tests.gateway.stories.steps import comes, healthy, paste, pop, publish, restart, sites, subscribe
from tests.support.stepped.stories import eventually, story


@pytest.mark.release
@story
async def test_the_offers_select_only_the_unsent_messages_of_one_topic(network):
    def warnings():
        return [problem for problem in shop.listed() if problem.code == "topic_messages_dropped"]

    hq, shop = await sites(network, "hq", "shop")
    await network.primary.stop()
    await comes(shop, "relay_disconnected", everywhere=False)
    usual_bytes, outbox.KEPT_BYTES_MAX = outbox.KEPT_BYTES_MAX, 0  # a story has its own process
    await shop.redis.lpush(keys.PUBLICATIONS, '{"top":"door","dat":5}')
    await publish(shop, "door", "open")
    await publish(shop, "Joe's fridge", 4, 5)
    await eventually(lambda: len(warnings()), equals=2)
    outbox.KEPT_BYTES_MAX = usual_bytes
    assert "topic 'door': too much" in str(await shop.redis.xrange(keys.DEAD))

    await network.primary.start()
    before = warnings()
    await restart(shop)
    assert warnings() == before
    await subscribe(hq, "door")
    await subscribe(shop, "door", via=[hq.id])
    await eventually(lambda: any(topic.neighbors for topic in hq.gateway._rules.topics.joined()))
    fridge, door = warnings()
    await paste(shop, fridge, "rmb-peer dead purge --all")
    await eventually(warnings, equals=[door])
    await paste(shop, door, "rmb-peer dead retry --all")
    assert (await pop(hq, "door"))["json"] == "open"
    await healthy(shop)
    assert await shop.redis.xlen(keys.DEAD) == 1
    assert not await shop.redis.exists(keys.TOPIC_UNSENT)

"""Another implementation may choose any text as a request's uid."""

import pytest

from rmb_peer.registry.memory import MemoryRegistry
from tests.support.direct_peer import direct_peer
from tests.support.gateways import running_node
from tests.support.scripted_relay import scripted_relay
from tests.support.waiting import until


@pytest.mark.slow
@pytest.mark.only("rmb.1")
async def test_an_expired_request_is_removed_and_counted():
    registry, uids = MemoryRegistry(), ['a"b', "a\\", '","src":"9', "é\n"]
    async with (
        scripted_relay() as relay,
        running_node(registry, [relay.url]) as node,
        direct_peer(registry, relay.url) as peer,
    ):
        for uid in uids:
            await peer.send(peer.request(node.twin.id, "test.echo", b"1", uid=uid, expiration=2))
        await until(lambda: node.endpoint.counts["delivered"], equals=len(uids))
        await until(lambda: node.journal.counts.get("overdue"), equals=len(uids))
        assert not node.database.redis.llen("msgbus.test.echo")

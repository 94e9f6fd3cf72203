"""Which sites can fetch a real gateway's own topic messages without being its neighbors."""

import pytest

from rmb_peer.gossip.closed_topics import read_tickets
from rmb_peer.gossip.core.messages import Fetch, Wanted
from rmb_peer.gossip.core.publication import topic_id
from rmb_peer.gossip.core.tickets import TopicKeys
from tests.support.processes import run_peer
from tests.support.programs import network
from tests.support.topic_peer import topic_peer
from tests.support.topics import publish, subscribe
from tests.support.waiting import until

pytestmark = pytest.mark.slow

NEIGHBOR, MEMBER, OUTSIDER, DENIED = 2, 3, 4, 5


async def test_access_rules_member_lists_and_tickets_apply(tmp_path):
    file = tmp_path / "tickets"
    await run_peer("topic", "ticket", "sealed", "--out", str(file))
    keys = TopicKeys(*read_tickets(file))
    flags = ("--topic-members", f"listed=1,{NEIGHBOR},{MEMBER}", "--deny", f"{DENIED}:*")
    async with (
        network(tmp_path, (*flags, "--topic-ticket-file", str(file))) as net,
        topic_peer(net.relay.url, 1) as neighbor,
        topic_peer(net.relay.url, 1) as member,
        topic_peer(net.relay.url, 1) as outsider,
        topic_peer(net.relay.url, 1) as denied,
    ):
        assert [peer.twin for peer in (neighbor, member, outsider, denied)] == [NEIGHBOR, MEMBER, OUTSIDER, DENIED]
        (site,) = net.sites

        async def published(name, topic):
            """Publish a message, and return the request for it."""
            neighbor.payloads.clear()
            await subscribe(site, name, name)
            await neighbor.join(topic)
            await publish(site, name, "text")
            await until(lambda: neighbor.payloads)
            stamp = neighbor.payloads[0][1].id
            return Fetch((Wanted(*stamp, stamp.number),))

        public, listed = topic_id("public"), topic_id("listed")
        for_sealed = await published("sealed", keys.alias(NEIGHBOR, 1))
        for_listed = await published("listed", listed)
        for_public = await published("public", public)

        denied.send(public, for_public)
        await denied.flush()
        for peer in (member, outsider):
            peer.send(keys.alias(MEMBER, 1), for_sealed)
            peer.send(listed, for_listed)
            peer.send(public, for_public)
            await until(lambda peer=peer: public in dict(peer.payloads))
        await denied.flush()
        assert dict(member.payloads).keys() == {keys.alias(1, MEMBER), listed, public}
        assert dict(outsider.payloads).keys() == {public}
        assert not denied.payloads

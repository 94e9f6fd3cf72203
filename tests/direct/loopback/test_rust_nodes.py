"""Programs that know only Redis, in a swarm of ten real nodes of iroh-gossip."""

import os
from contextlib import AsyncExitStack

import pytest

from rmb_peer.gossip.iroh_topic import ticket_text
from tests.support.iroh_nodes import RUST_NODE_VARIABLE, has_settled, start_join, start_node
from tests.support.programs import network
from tests.support.topics import heard, joined, publish, subscribe
from tests.support.waiting import until

PROGRAM = os.environ.get(RUST_NODE_VARIABLE, "")
ROUNDS, EACH = 100, 50

pytestmark = [
    pytest.mark.long_simulation,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(not PROGRAM, reason="tests/direct/test_on_loopback.py builds the nodes"),
]


@pytest.mark.parametrize("contact", ["ours", "theirs"])
async def test_a_third_node_is_introduced_to_the_node_that_it_has_no_ticket_of(tmp_path, contact):
    """Only the third is certain of a second neighbor: a later introduction can return to its sender, and end there."""
    async with network(tmp_path, ()) as net, AsyncExitStack() as stack:
        theirs = await start_node(stack, PROGRAM, ticket_text(os.urandom(32), ()))
        ours = await start_join(stack, net.sites[0], "news", "--ticket", theirs.ticket)
        await ours.until(lambda node: node.neighbors)
        third = await start_node(stack, PROGRAM, (ours if contact == "ours" else theirs).ticket)
        await third.until(lambda node: len(node.neighbors) == 2)


async def test_nothing_is_missed_in_ten_thousand_messages(tmp_path):
    """We join by their ticket and they by ours. Half is said by them in turn, half on a gateway that knows no iroh."""
    async with network(tmp_path, (), ()) as net, AsyncExitStack() as stack:
        near, far = net.sites
        for place in net.sites:
            await subscribe(place, "news")
        await joined(near, far, topic="news")
        nodes = [await start_node(stack, PROGRAM, ticket_text(os.urandom(32), ()))]
        ours = await start_join(stack, near, "news", "--ticket", nodes[0].ticket)
        await ours.until(lambda node: node.neighbors)
        for number in range(9):
            nodes.append(await start_node(stack, PROGRAM, (nodes[-1] if number % 2 else ours).ticket))
            await nodes[-1].until(lambda node: node.neighbors)
        # A full node drops a neighbor for a newcomer, and iroh-gossip never resends what those behind that link miss.
        await until(lambda: has_settled([ours, *nodes]))
        for turn in range(ROUNDS):
            size = 4057 if turn == 10 else 500
            theirs, mine = ([f"{who}-{turn}-{n}".ljust(size, ".") for n in range(EACH)] for who in ("rust", "redis"))
            speaker = nodes[turn % len(nodes)]
            speaker.say(*theirs)
            await publish(far, "news", *mine)
            for place in net.sites:
                assert sorted(text for _, _, text in await heard(place, 2 * EACH)) == sorted(theirs + mine)
            for node in nodes:
                wanted = mine if node is speaker else mine + theirs
                await node.until(lambda node, wanted=wanted: len(node.heard) >= len(wanted))
                assert sorted(node.heard) == sorted(wanted)
                node.heard.clear()
        assert not any(node.other for node in nodes)

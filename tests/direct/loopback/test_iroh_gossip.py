"""Topics on iroh-gossip's own wire, among three nodes that know each other only through the first one."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from rmb_peer.direct.core.peers import peer_of_key
from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.direct.one_way import Socket, open_one_way
from rmb_peer.gossip.core.config import Profile
from rmb_peer.gossip.core.events import Delivered, TopicEvent
from rmb_peer.gossip.core.messages import TopicId
from rmb_peer.gossip.core.node import GossipNode
from rmb_peer.gossip.iroh_nodes import ALPN, IrohCarrier
from rmb_peer.gossip.iroh_topic import join_iroh_topic, read_ticket
from rmb_peer.gossip.swarm import Swarm
from rmb_peer.protocol.errors import MessageTooLarge
from tests.support.waiting import PATIENCE_S, until

TOPIC = bytes(range(32))


class Place:
    """A node and what it has heard."""

    def __init__(self, socket: Socket, tasks: asyncio.TaskGroup) -> None:
        self.peer = peer_of_key(socket.key)
        self.addresses = socket.address().addresses
        self.carrier = IrohCarrier(
            socket,
            tasks,
            received=lambda peer, message: self.swarm.received(peer, message),
            lost=lambda peer: self.swarm.lost(peer),
            is_neighbor=lambda _: True,
        )
        self.swarm = Swarm(GossipNode(self.peer, Profile.iroh(), random.Random(1)), self.carrier, self)
        self.swarm.reachable_at(self.carrier.own_data)
        self.heard: list[bytes] = []

    def happened(self, topic: TopicId, event: TopicEvent) -> None:
        if isinstance(event, Delivered):
            self.heard.append(event.payload)

    def neighbors(self) -> set[int]:
        view = self.swarm.node.view(TOPIC)
        return set(view.active) if view else set()


@asynccontextmanager
async def places(count: int) -> AsyncIterator[list[Place]]:
    async with AsyncExitStack() as stack:
        sockets = [
            await stack.enter_async_context(open_one_way(bytes([number + 1]) * 32, "127.0.0.1:0", (), ALPN))
            for number in range(count)
        ]
        async with asyncio.TaskGroup() as tasks:
            made = [Place(socket, tasks) for socket in sockets]
            running = [tasks.create_task(place.carrier.run()) for place in made]
            yield made
            for place in made:
                place.swarm.close()
            for task in running:
                task.cancel()
            tasks.create_task(_end(sockets))


async def _end(sockets: list[Socket]) -> None:
    for socket in sockets:
        await socket.close()


async def test_three_nodes() -> None:
    """The second and the third learn of each other by the first; everybody hears everybody, once."""
    async with places(3) as (one, two, three):
        one.swarm.join(TOPIC, ())
        for place in (two, three):
            place.carrier.named(one.peer, one.addresses)
            place.swarm.join(TOPIC, (one.peer,))
        await until(lambda: three.peer in two.neighbors() and two.peer in three.neighbors())
        said = [b"%d" % number for number in range(30)]
        for number, text in enumerate(said):
            (one, two, three)[number % 3].swarm.broadcast(TOPIC, text)
        await until(lambda: [len(place.heard) for place in (one, two, three)] == [20] * 3)
        assert sorted(one.heard + two.heard + three.heard) == sorted(said * 2)
        three.swarm.quit(TOPIC)
        await until(lambda: three.peer not in one.neighbors() | two.neighbors())
        one.swarm.broadcast(TOPIC, b"last")
        await until(lambda: two.heard[-1] == b"last")
        assert b"last" not in three.heard


async def test_a_swarm_with_a_protocol_name_of_its_own() -> None:
    """It is joined by ticket; the largest payload crosses, and what is said before there is a neighbor waits."""
    options = {"listen": "127.0.0.1:0", "alpn": b"my-gossip"}
    async with (
        join_iroh_topic(TOPIC, (), seed=bytes([1]) * 32, changed=lambda _: None, **options) as first,
        asyncio.timeout(PATIENCE_S),
    ):
        saying = asyncio.create_task(first.say(bytes(4057)))
        async with join_iroh_topic(
            *read_ticket(first.ticket), seed=bytes([2]) * 32, changed=lambda _: None, **options
        ) as second:
            assert await second.take() == [bytes(4057)]
            await saying
            with pytest.raises(MessageTooLarge):
                await first.say(bytes(4058))
        async with open_one_way(bytes([3]) * 32, "127.0.0.1:0", (), ALPN) as other:
            with pytest.raises(NoDirectLink):
                await other.dial(first.address)

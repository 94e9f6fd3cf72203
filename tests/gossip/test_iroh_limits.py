"""What a node of iroh-gossip can make us open. The socket is a stand-in, so nothing touches the network."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.gossip.core.messages import Disconnect, Message
from rmb_peer.gossip.iroh_nodes import LINKS_MAX, STREAMS_MAX, IrohCarrier
from tests.support.waiting import PATIENCE_S


def new_carrier(socket, tasks):
    return IrohCarrier(socket, tasks, received=Mock(), lost=Mock(), is_neighbor=lambda _: True)


async def test_dials_are_bounded():
    socket = SimpleNamespace(dial=AsyncMock(side_effect=NoDirectLink("unreachable")))
    async with asyncio.TaskGroup() as tasks:
        nodes = new_carrier(socket, tasks)
        for peer in range(1, LINKS_MAX + 11):
            nodes.send(peer, Message(bytes(32), Disconnect(False)))
    assert (socket.dial.await_count, nodes.counts["dropped"]) == (LINKS_MAX, 10)


async def test_streams_to_one_peer_are_bounded():
    closed = asyncio.Event()

    async def streams():
        await closed.wait()
        for stream in ():
            yield stream

    connection = Mock(open=AsyncMock(), close=closed.set, streams=streams)
    async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as tasks:
        nodes = new_carrier(SimpleNamespace(dial=AsyncMock(return_value=connection)), tasks)
        for topic in range(2 * STREAMS_MAX):
            nodes.send(1, Message(topic.to_bytes(32), Disconnect(False)))
    assert connection.open.await_count == STREAMS_MAX

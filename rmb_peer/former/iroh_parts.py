"""The released constructors of the parts of an iroh-gossip node, whose callbacks are assigned later."""

import asyncio
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any

from rmb_peer.direct.core.addresses import Address
from rmb_peer.direct.one_way import Socket
from rmb_peer.former.defaults import ignore
from rmb_peer.gossip.core.messages import TopicId
from rmb_peer.gossip.iroh_nodes import IrohCarrier
from rmb_peer.gossip.iroh_topic import IrohSubscription, join_iroh_topic
from rmb_peer.runtime.former_classes import Adapter


class IrohNodes(IrohCarrier, Adapter):
    """The released constructor."""

    def __init__(self, socket: Socket, tasks: asyncio.TaskGroup) -> None:
        super().__init__(socket, tasks, received=ignore, lost=ignore, is_neighbor=lambda peer: True)


class IrohTopic(IrohSubscription, Adapter):
    """The released constructor."""

    def __init__(self, topic: TopicId, socket: Socket, tasks: asyncio.TaskGroup) -> None:
        super().__init__(topic, socket, tasks, changed=ignore)


def open_iroh_topic(
    topic: TopicId, peers: Sequence[Address], *, seed: bytes, **options: Any
) -> AbstractAsyncContextManager[IrohSubscription]:
    """Call `join_iroh_topic` without a listener for neighbors."""
    return join_iroh_topic(topic, peers, changed=ignore, seed=seed, **options)

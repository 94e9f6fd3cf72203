"""Lets a restarted publisher name its last batch, so that a subscriber that lacks it learns of the loss."""

import time

import orjson

from rmb_peer.gossip.core.messages import Stamp
from rmb_peer.gossip.core.node import GossipNode
from rmb_peer.gossip.core.tickets import HINT_BYTES
from rmb_peer.gossip.membership import KEPT_S, JoinedTopics
from rmb_peer.gossip.store import TopicStore, differences


class LastBatches:
    """Stores the last batch that this gateway has sent in each joined topic, once it can no longer resend all."""

    def __init__(self, membership: JoinedTopics, node: GossipNode, store: TopicStore) -> None:
        self._membership = membership
        self._node = node
        self._store = store
        self._stored: dict[str, bytes] = {}

    async def recall(self) -> None:
        """Join the stored topics again, unless their ticket has changed, and add each last batch to our digests."""
        self._stored = await self._store.sent()
        for name, value in self._stored.items():
            life, number, hint = orjson.loads(value)
            if hint == self._hint(name):
                topic = self._membership.join(name, ())
                topic.stays_until_s = time.monotonic() + KEPT_S
                topic.has_published_earlier = True
                self._node.recall(topic.id, Stamp(self._node.me, life, number))

    async def rewrite(self) -> None:
        """Store the state again, after Redis has lost data."""
        await self._store.keep_sent(self._stored)

    async def look_after(self, *, deletes: bool) -> None:
        """Forget the topics that were left. `deletes`: publications are about to be deleted from the outbox."""
        topics = self._membership.topics
        values = {name: value for name, value in self._stored.items() if name in topics}
        for name, topic in topics.items() if deletes else ():
            if (stamp := self._node.last_stamp(topic.id)) and stamp.number:
                values[name] = orjson.dumps((stamp.incarnation, stamp.number, self._hint(name)))
        before, self._stored = self._stored, values
        if changes := differences(before, values):
            await self._store.keep_sent(changes)

    def _hint(self, name: str) -> str:
        return self._membership.closed.id_of(name)[:HINT_BYTES].hex()

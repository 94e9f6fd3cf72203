"""Checks the signatures of authors. The core cannot wait, so messages wait here until their author is looked up."""

import asyncio
import time
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress

from rmb_peer.gossip.core.config import GATEWAY_MESSAGE_BYTES_MAX
from rmb_peer.gossip.core.messages import (
    Digest,
    Fetch,
    ForwardJoin,
    Gossip,
    IHave,
    Join,
    Message,
    Neighbor,
    PeerId,
    Shuffle,
    ShuffleReply,
    Stamp,
    Summary,
    TopicId,
)
from rmb_peer.gossip.quota import Quota
from rmb_peer.protocol.errors import InvalidSignature
from rmb_peer.protocol.signatures import verify
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import RegistryUnavailable
from rmb_peer.registry.cached import CachedRegistry, NotCached

HELD_MAX, HELD_BYTES_MAX = 512, 8 * 1024 * 1024
"""Messages of one peer in one topic that wait for the registry. More are dropped, and repair finds them."""

_ITEM_BYTES = 300
"""The memory of one decoded entry of a digest, fetch or announcement."""


class Signatures:
    """The keys of authors, as the registry has them now.

    Attributes:
        received: set it before messages come; it gets those of each peer and topic in their order.
    """

    def __init__(
        self,
        registry: CachedRegistry,
        renew: Callable[[PeerId], None],
        tasks: asyncio.TaskGroup,
        counts: Counter[str],
        is_closed: Callable[[TopicId], bool] = lambda topic: False,
    ) -> None:
        """`renew` has the record of a twin read anew; `counts` takes what is forged or dropped."""
        self.received: Callable[[PeerId, Message], None] = lambda peer, message: None
        self._registry, self._renew, self._tasks, self._counts = registry, renew, tasks, counts
        self._held: dict[tuple[TopicId, PeerId], deque[Message]] = {}
        self._quota = Quota(HELD_BYTES_MAX, is_closed)
        self._author: Twin | None = None
        """Of the message that the core has just been given."""

    def take(self, peer: PeerId, message: Message) -> None:
        """Hand a message over, as soon as its signature can be checked."""
        topic = message.topic
        held = self._held.get((topic, peer))
        if held is None:
            author = author_of(message)
            known = None if author is None else self._registry.peek(author)
            if not isinstance(known, NotCached):
                self._author = known
                self.received(peer, message)
                return
        if len(held or ()) >= HELD_MAX or not self._quota.has_capacity(topic, peer):
            self._counts["dropped"] += 1
            return
        if held is None:
            held = self._held[topic, peer] = deque()
            self._tasks.create_task(self._look_up(topic, peer))
        held.append(message)
        self._quota.add(topic, peer, _size_of(message))

    def is_genuine(self, author: PeerId, signed: bytes, signature: bytes) -> bool:
        """Whether an author has signed this."""
        if self._author is None or self._author.id != author:
            return False
        for key in reversed(self._author.signers(int(time.time()))):
            with suppress(InvalidSignature):
                verify(signature, signed, key)
                return True
        self._counts["forged"] += 1
        self._renew(author)  # if it has a new key, repair brings the message again
        return False

    async def _look_up(self, topic: TopicId, peer: PeerId) -> None:
        held = self._held[topic, peer]
        while held:
            found: dict[PeerId | None, Twin | None] = {None: None}
            for _ in range(len(held)):
                author = author_of(held[0])
                if author is not None and author not in found:
                    try:
                        found[author] = await self._registry.get(author)
                    except RegistryUnavailable:
                        found[author] = None  # its messages are fetched when the registry answers again
                self._author = found[author]
                self._quota.remove(topic, peer, _size_of(held[0]))
                self.received(peer, held.popleft())
        del self._held[topic, peer]


def _size_of(message: Message) -> int:
    """Upper bound of the memory of a decoded message's variable parts."""
    match message.body:
        case Gossip(content=content, signature=signature):
            return len(content) + len(signature)
        case IHave(items) | Digest(items) | Summary(items) | Fetch(items):
            return len(items) * _ITEM_BYTES
        case Join() | Neighbor() | ForwardJoin() | Shuffle() | ShuffleReply():
            return GATEWAY_MESSAGE_BYTES_MAX
    return 0


def author_of(message: Message) -> PeerId | None:
    """The author whose signature will be checked."""
    body = message.body
    return body.id.author if type(body) is Gossip and type(body.id) is Stamp else None

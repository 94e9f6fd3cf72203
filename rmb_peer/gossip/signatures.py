"""Verification of publishers' signatures on topic messages.

The gossip state machine cannot wait for I/O, so messages are queued here while a publisher's key is looked up.
"""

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
from rmb_peer.protocol.shares import ShareOf
from rmb_peer.protocol.signatures import verify
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import CachedRegistry, NotCached
from rmb_peer.registry.errors import RegistryUnavailable

HELD_MAX = 512
HELD_BYTES_MAX = 8 * 1024 * 1024
"""Maximum number and size of the messages per peer and topic that wait for a publisher's key from the registry.

Further ones are dropped, and fetched again later.
"""

_ITEM_BYTES = 300
"""Estimated bytes of memory per list item in a decoded gossip message that announces or requests message ids.

It is used to limit the memory of messages that wait for a publisher's key.
"""


class SignatureVerifier:
    """Verifier of publishers' signatures, which uses their current keys from the registry.

    Attributes:
        received: called with each message, in order per peer and topic.
    """

    def __init__(
        self,
        registry: CachedRegistry,
        renew: Callable[[PeerId], None],
        tasks: asyncio.TaskGroup,
        counts: Counter[str],
        *,
        is_closed: Callable[[TopicId], bool],
        share: ShareOf,
        received: Callable[[PeerId, Message], None],
    ) -> None:
        """Create the verifier of publishers' signatures on topic messages.

        `renew` refreshes a twin's registry record after a failed verification. Forged and dropped messages are counted
        in `counts`. `is_closed` returns whether access to a topic is restricted; such topics have their own memory
        budget for waiting messages.
        """
        self.received = received
        self._registry = registry
        self._renew = renew
        self._tasks = tasks
        self._counts = counts
        self._held: dict[tuple[TopicId, PeerId], deque[Message]] = {}
        self._quota = Quota(HELD_BYTES_MAX, is_closed, share)
        self._author: Twin | None = None
        """Registry record of the current message's publisher; `is_genuine` checks the signature against its keys."""

    def take(self, peer: PeerId, message: Message) -> None:
        """Pass a topic message from `peer` to the `received` callback once its publisher's keys are known.

        While they are being looked up in the registry, the message is queued, or dropped if the queue is full.
        """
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
        """Return whether `signature` is the publisher's valid signature of `signed`. An excluded twin has none."""
        if self._registry.exclusions.check(author) is not None:
            self._counts["dropped"] += 1
            return False
        if self._author is None or self._author.id != author:
            return False
        for key in reversed(self._author.signers(int(time.time()))):
            with suppress(InvalidSignature):
                verify(signature, signed, key)
                return True
        self._counts["forged"] += 1
        self._renew(author)  # if the key was rotated, repair fetches the message again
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
                        found[author] = None  # repair fetches its messages when the registry is back
                self._author = found[author]
                self._quota.remove(topic, peer, _size_of(held[0]))
                self.received(peer, held.popleft())
        del self._held[topic, peer]


def _size_of(message: Message) -> int:
    """Return an upper bound of the memory used by the variable-size fields of a decoded message."""
    match message.body:
        case Gossip(content=content, signature=signature):
            return len(content) + len(signature)
        case IHave(items) | Digest(items) | Summary(items) | Fetch(items):
            return len(items) * _ITEM_BYTES
        case Join() | Neighbor() | ForwardJoin() | Shuffle() | ShuffleReply():
            return GATEWAY_MESSAGE_BYTES_MAX
    return 0


def author_of(message: Message) -> PeerId | None:
    """Return the twin id of the publisher of `message`.

    Return None if the message carries no published payload, or if its id does not name a publisher.
    """
    body = message.body
    return body.id.author if type(body) is Gossip and type(body.id) is Stamp else None

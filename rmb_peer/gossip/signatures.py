"""Checks the signatures of authors. The core cannot wait, so messages wait here until their author is looked up."""

import asyncio
import time
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress

from rmb_peer.gossip.core.messages import Gossip, Message, PeerId, Stamp
from rmb_peer.protocol.errors import InvalidSignature
from rmb_peer.protocol.signatures import verify
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import RegistryUnavailable
from rmb_peer.registry.cached import CachedRegistry, NotCached

HELD_MAX = 512
"""Messages of one peer that wait for the registry. More are dropped, and repair finds them."""


class Signatures:
    """The keys of authors, as the registry has them now.

    Attributes:
        received: set it before messages come; it gets those of each peer in their order.
    """

    def __init__(
        self, registry: CachedRegistry, renew: Callable[[PeerId], None], tasks: asyncio.TaskGroup, counts: Counter[str]
    ) -> None:
        """`renew` has the record of a twin read anew; `counts` takes what is forged or dropped."""
        self.received: Callable[[PeerId, Message], None] = lambda peer, message: None
        self._registry, self._renew, self._tasks, self._counts = registry, renew, tasks, counts
        self._held: dict[PeerId, deque[Message]] = {}
        self._author: Twin | None = None
        """Of the message that the core has just been given."""

    def take(self, peer: PeerId, message: Message) -> None:
        """Hand a message over, as soon as its signature can be checked."""
        held = self._held.get(peer)
        if held is not None:
            if len(held) < HELD_MAX:
                held.append(message)
            else:
                self._counts["dropped"] += 1
            return
        author = author_of(message)
        known = None if author is None else self._registry.peek(author)
        if isinstance(known, NotCached):
            self._held[peer] = deque([message])
            self._tasks.create_task(self._look_up(peer))
        else:
            self._author = known
            self.received(peer, message)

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

    async def _look_up(self, peer: PeerId) -> None:
        held = self._held[peer]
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
                self.received(peer, held.popleft())
        del self._held[peer]


def author_of(message: Message) -> PeerId | None:
    """The author whose signature will be checked."""
    body = message.body
    return body.id.author if type(body) is Gossip and type(body.id) is Stamp else None

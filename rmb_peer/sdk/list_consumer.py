"""At-least-once reading of a Redis list that has one consumer: an ordered list, or a named topic subscription."""

import logging

from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.store.address import Command
from rmb_peer.store.client import StoreClient
from rmb_peer.store.library import AWAY

_LOG = logging.getLogger("rmb_peer.sdk")


class ListConsumer:
    """A reader that leaves each entry in the list until the next one is requested.

    Attributes:
        unacked: the entry that was read last. Set it to `None` to read that entry again.
    """

    def __init__(self, redis: StoreClient, name: str, wait_s: float, advice: str) -> None:
        """`redis` must allow a command to block for `wait_s`. `advice` ends the warning about a second reader."""
        self.unacked: bytes | None = None
        self._redis = redis
        self._retrying = RetryingStore(redis)
        self._name = name
        self._look: Command = ("BLMOVE", name, name, "RIGHT", "RIGHT", wait_s)
        self._advice = advice
        self._may_be_removed = False
        self._has_warned = False

    def acknowledgements(self) -> list[Command]:
        """Return the commands that remove the entry that was read last, if any."""
        return [] if self.unacked is None else [("LREM", self._name, -1, self.unacked)]

    async def read(self) -> bytes | None:
        """Remove the last entry and return the next, or `None` after `wait_s`. Retry through Redis outages."""
        commands = [*self.acknowledgements(), self._look]
        is_repeat = self._may_be_removed
        self._may_be_removed = True  # stays set if this call is cancelled
        try:
            replies = await self._redis.call_many(commands)
        except AWAY:
            is_repeat = True
            replies = await self._retrying.call_many(commands)
        if replies[0] == 0 and not is_repeat and not self._has_warned:
            self._has_warned = True
            text = "a message was already removed from %r. If it has a second reader, both miss messages: %s"
            _LOG.warning(text, self._name, self._advice)
        self._may_be_removed = False
        self.unacked = replies[-1]
        return self.unacked

"""Rejection of invalid publications and subscriptions: dead-letters them and returns an error to the application."""

from collections.abc import Iterable

from rmb_peer.protocol.errors import RmbError
from rmb_peer.queues.base import DeadLetter, Delivery, LocalQueues
from rmb_peer.queues.codec.topic_messages import InvalidTopicRequest, complete, topic_message


class Refusals:
    """Rejects the invalid publish or subscribe requests from one Redis list: stores each as a dead letter, and pushes
    an error to the application's reply list.
    """

    def __init__(self, queues: LocalQueues, list_name: str) -> None:
        """Set up the rejection of invalid publish or subscribe requests from the Redis list `list_name`.

        `queues` stores errors and dead letters. A retried dead letter returns to `list_name`.
        """
        self._queues = queues
        self._list_name = list_name

    async def refuse(self, raw: bytes, error: RmbError) -> None:
        """Store the invalid publish or subscribe request `raw` as a dead letter, and push `error` to the reply list
        that the request names, if any.
        """
        if isinstance(error, InvalidTopicRequest):
            await self.tell(error.reply_to, error.topic, error.reference, error)
        await self.bury((raw,), str(error))

    async def bury(self, requests: Iterable[bytes], reason: str) -> None:
        """Store requests as dead letters."""
        letters = [DeadLetter("received", raw, reason, "", self._list_name) for raw in requests]
        await self._queues.bury(letters)

    async def tell(self, reply_to: str | None, topic: str, reference: str | None, error: RmbError) -> None:
        """Push an error message about a topic to the list `reply_to`, unless that is None."""
        if reply_to is not None:
            value = topic_message(topic, source="", number=0, reference=reference, error=(error.code, str(error)))
            await self._queues.conclude((Delivery(reply_to, complete(value), (), 0),), (), ())

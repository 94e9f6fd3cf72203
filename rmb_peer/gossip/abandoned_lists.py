"""Takes back the room that a list got for a backlog, once its reader has gone."""

import time
from collections.abc import Iterable

from rmb_peer.gossip.store import TopicStore
from rmb_peer.gossip.subscribers import Subscriber, Subscribers
from rmb_peer.queues.codec.topic_messages import SubscriptionInterrupted, complete, topic_message

CHECK_S = 60.0
"""Seconds between checks. `topic_reader.lua` counts checks, so neither downtime nor a clock's jump drops entries."""

_SHORTENED = SubscriptionInterrupted.code, "nobody read this list for ten minutes: its newest messages were dropped"


class AbandonedLists:
    """Checks subscribers' lists regularly. A long one is still checked after its subscription has expired."""

    def __init__(self, store: TopicStore, lists: Subscribers) -> None:
        self._store = store
        self._lists = lists
        self._watched: dict[str, Subscriber] = {}
        self._checked_s = time.monotonic()

    async def look_after(self, subscribers: Iterable[Subscriber]) -> None:
        """Check each list once, if that is due."""
        if time.monotonic() - self._checked_s < CHECK_S:
            return
        self._checked_s = time.monotonic()
        self._watched |= {subscriber.wants.list_name: subscriber for subscriber in subscribers}
        for name, subscriber in list(self._watched.items()):
            notice = complete(topic_message(subscriber.wants.topic, source="", number=0, error=_SHORTENED))
            dropped, excess = await self._store.check_reader(name, notice)
            if dropped:
                self._lists.count_dropped(subscriber, dropped)
            if not excess and subscriber.has_ended:
                del self._watched[name]

"""Replays a topic's history to the subscribers that asked for it with `last`."""

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice

from rmb_peer.gossip.clock_lags import WAIT_S, ClockLags
from rmb_peer.gossip.core.messages import PeerId, Stamp
from rmb_peer.gossip.core.publication import Publication, decode_batch
from rmb_peer.gossip.large_data import LargeData
from rmb_peer.gossip.membership import JoinedTopic
from rmb_peer.gossip.rejections import Refusals
from rmb_peer.gossip.subscribers import Subscriber, Subscribers, message_of
from rmb_peer.gossip.swarm import Swarm
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.queues.codec.topic_messages import SubscriptionInterrupted
from rmb_peer.runtime.concurrency.tasks import TaskSet, end_tasks

FILL_S_MAX = 5.0
"""Maximum seconds for which a replay holds back new messages, while other gateways send the earlier ones."""

_NOT_FOUND = SubscriptionInterrupted("no site could supply some of the earlier messages that `last` asked for")


class Replays:
    """No gateway can know that it has the whole history, so a replay runs again when more of it arrives."""

    def __init__(
        self,
        me: PeerId,
        swarm: Swarm,
        large: LargeData,
        lists: Subscribers,
        refusals: Refusals,
        lags: ClockLags,
        denies: Callable[[PeerId], bool],
        is_old: Callable[[Subscriber, PeerId, Publication], bool],
    ) -> None:
        """`denies` returns whether a publisher is blocked, and `is_old` whether a message predates a subscription."""
        self._me = me
        self._swarm = swarm
        self._large = large
        self._lists = lists
        self._refusals = refusals
        self._lags = lags
        self._denies = denies
        self._is_old = is_old
        self._due: set[Subscriber] = set()
        self._running: TaskSet[asyncio.Task[None]] = TaskSet()

    def begin(self, topic: JoinedTopic, subscriber: Subscriber, *, is_late: bool) -> None:
        """Hold back the subscriber's new messages, and replay the history first. `is_late`: it may have had some."""
        self._due.add(subscriber)
        if subscriber.held is None:
            subscriber.held = []
            self._running.keep(asyncio.create_task(self._run(topic, subscriber, is_late=is_late)))

    def note_old(self, topic: JoinedTopic, subscriber: Subscriber, author: PeerId, publication: Publication) -> None:
        """Replay again, if a message that predates the subscription belongs to the history that it asked for."""
        is_wanted = subscriber.last and publication.sent_at_s > subscriber.last_after_s and subscriber.accepts(author)
        follows_anyway = subscriber.held is None and author in subscriber.given
        if is_wanted and not follows_anyway:
            self.begin(topic, subscriber, is_late=True)

    async def close(self) -> None:
        """End the running replays."""
        await end_tasks(self._running)

    async def _run(self, topic: JoinedTopic, subscriber: Subscriber, *, is_late: bool) -> None:
        while subscriber in self._due:
            await self._wait_for_history(topic)
            self._due.remove(subscriber)
            history = self._history(topic, subscriber)
            if is_late:  # the cache also has new messages that the list got meanwhile
                history = (
                    each
                    for each in history
                    if each[1].sent_at_s > subscriber.last_after_s and self._is_old(subscriber, *each)
                )
            await self._deliver(topic, subscriber, list(islice(history, subscriber.last)))
            is_late = True
        self._lists.release(subscriber)

    async def _wait_for_history(self, topic: JoinedTopic) -> None:
        """Wait, for at most `FILL_S_MAX`, until other gateways have sent us the topic's recent messages.

        Also wait for the publishers' clocks: new messages that wait for them would pass for history.
        """
        until_s = time.monotonic() + FILL_S_MAX
        settled = 0
        while settled < 3 and time.monotonic() < until_s + 2 * WAIT_S:
            await asyncio.sleep(0.1)
            fills = self._swarm.node.awaits_history(topic.id) if topic.neighbors else topic.search.is_looking
            waits = (fills and time.monotonic() < until_s) or self._awaits_a_clock(topic)
            settled = 0 if waits else settled + 1

    async def _deliver(
        self, topic: JoinedTopic, subscriber: Subscriber, history: list[tuple[PeerId, Publication]]
    ) -> None:
        """Push `history`, which is newest first, and error 410 if a large payload of it is not found."""
        is_whole = True
        for author, light in reversed(history):
            publication = await self._large.fill(topic, light, (author,))
            if publication is None:
                is_whole = False
            else:
                value = message_of(topic.name, author, publication)
                self._lists.give(subscriber, author, publication, value, earlier=True)
        await self._lists.written()
        if not is_whole and not subscriber.has_ended:
            await self._refusals.tell(*subscriber.key, None, _NOT_FOUND)
        if len(history) == subscriber.last:
            subscriber.last_after_s = min(publication.sent_at_s for _, publication in history)
            subscriber.is_stored = False

    def _awaits_a_clock(self, topic: JoinedTopic) -> bool:
        stamps = (message.id for message in self._swarm.node.latest(topic.id))
        return any(map(self._lags.awaits, {stamp.author for stamp in stamps if isinstance(stamp, Stamp)}))

    def _history(self, topic: JoinedTopic, subscriber: Subscriber) -> Iterator[tuple[PeerId, Publication]]:
        """Yield the cached past messages of a topic that a new subscriber may receive, as (publisher, message), newest
        first.

        Messages that have arrived since it subscribed are left out: they are held back and delivered after the past
        messages.
        """
        before = {author: publication.order for author, publication in reversed(subscriber.held or ())}
        for author, batch in self._latest_batches(topic, subscriber):
            for publication in reversed(batch):
                if author not in before or publication.order < before[author]:  # skip resent ones
                    before[author] = publication.order
                    yield author, publication

    def _latest_batches(self, topic: JoinedTopic, subscriber: Subscriber) -> Iterator[tuple[PeerId, list[Publication]]]:
        if subscriber.accepts(self._me):
            yield from ((self._me, batch) for batch in reversed(topic.waiting))
        for message in reversed(self._swarm.node.latest(topic.id)):
            assert isinstance(message.id, Stamp)
            author = message.id.author
            if subscriber.accepts(author) and not self._denies(author):
                with suppress(InvalidPayloadData):  # already counted on arrival
                    yield author, decode_batch(topic.open(message.content))

"""Delivery of topic messages to subscribers' Redis lists.

Each batch of messages is pushed by one call of a Lua script.
"""

import asyncio
import logging
import time
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.gossip.core.publication import Publication
from rmb_peer.gossip.quota import Quota
from rmb_peer.gossip.request_names import NamedAuthors
from rmb_peer.gossip.store import FULL, NO_LIST, NO_ROOM, PUSHED, TOO_OLD, Push, TopicStore
from rmb_peer.protocol.shares import ShareOf, share_of
from rmb_peer.queues.codec.plain_json import PAYLOAD_BYTES_MAX, may_be_json
from rmb_peer.queues.codec.topic_messages import Subscription, charged_size, topic_message, with_large_json
from rmb_peer.runtime.logs import event, get_logger

BATCH_COUNT = 256
BATCH_BYTES = 4 * 1024 * 1024
"""Maximum number and total size of the topic messages that one Lua script call pushes to subscribers' lists.

Redis is blocked during the call.
"""

WAITING_BYTES_MAX = 64 * 1024 * 1024
"""Memory limit for one publisher's messages that wait to be pushed to Redis (see `Quota.has_capacity`).

Further ones are dropped and reported to subscribers as missed.
"""

GIVEN_MAX = 16_384
"""Maximum number of publishers per subscriber for which the last message pushed to its list is remembered."""

_LOG = get_logger("topics")


@dataclass(slots=True, eq=False)
class Subscriber:
    """The state of one subscription: a Redis list that receives the messages of one topic.

    Attributes:
        wants: the application's subscription request.
        since_s: Unix time at which the subscription started.
        ends_at_s: monotonic time at which it expires unless renewed.
        held: new messages with their publishers, held back until the requested past messages have been delivered.
        held_bytes: their size as list entries, without `json`.
        behind: by publisher, the last message that the subscriber missed and has not been told about yet.
        given: by publisher, the last message pushed to the list, without its content.
        known_since_s: monotonic time at which the subscription started or was loaded from Redis.
        named: the subscription's `from`, if that has site names.
        overflows: whether the list takes no messages, because of its length or size.
        dropped: how many messages were dropped for lack of room.
        dropped_at_s: monotonic time of the latest.
        has_ended: whether the subscription has expired or was cancelled.
        last: how many earlier messages it asked for when it began.
        last_after_s: the send time of the oldest of them, once it has had that many.
        is_stored: whether Redis has `dropped` and `last_after_s`.
    """

    wants: Subscription
    since_s: float
    ends_at_s: float | None = None
    held: list[tuple[PeerId, Publication]] | None = None
    held_bytes: int = 0
    behind: dict[PeerId, Push] = field(default_factory=dict)
    given: dict[PeerId, Push] = field(default_factory=dict)
    known_since_s: float = field(default_factory=time.monotonic)
    named: NamedAuthors | None = None
    overflows: bool = False
    dropped: int = 0
    dropped_at_s: float = 0.0
    has_ended: bool = False
    last: int = 0
    last_after_s: float = 0.0
    is_stored: bool = True

    def accepts(self, author: PeerId) -> bool:
        """Return whether the subscription's `from` includes a publisher."""
        if self.named is not None:
            return self.named.include(author, self.wants.authors)
        return not self.wants.authors or author in self.wants.authors

    @property
    def key(self) -> tuple[str, str]:
        """The list name and the topic name, which identify the subscription."""
        return self.wants.list_name, self.wants.topic

    def began_after(self, unix_s: float, now_s: float) -> bool:
        """Return whether the subscription started after the Unix time `unix_s`.

        The recorded start time may come from a clock that was ahead. It is therefore capped at the time when this
        process created or loaded the subscription. That time is calculated back from `now_s`, the current Unix time.
        """
        return unix_s < min(self.since_s, now_s - (time.monotonic() - self.known_since_s))


class _PendingPush(NamedTuple):
    subscriber: Subscriber
    author: PeerId
    push: Push
    large_json: bytes
    """A payload that has yet to be validated and added as `json`; else empty."""


class Subscribers:
    """A queue of topic messages that wait to be pushed to the Redis lists of local subscribers.

    Attributes:
        counts: number of pushes, by outcome.
    """

    def __init__(
        self,
        store: TopicStore,
        gone: Callable[[Subscriber], None],
        is_closed: Callable[[str], bool] = lambda topic: False,
        share: ShareOf = share_of,
    ) -> None:
        """Create an empty queue of topic messages to push to subscribers' Redis lists.

        `gone` is called for a subscriber whose Redis key is no longer a list. `is_closed` returns whether access to a
        topic is restricted.
        """
        self.counts: Counter[str] = Counter()
        self._store = store
        self._gone = gone
        self._waiting: deque[_PendingPush] = deque()
        self._quota = Quota(WAITING_BYTES_MAX, is_closed, share)
        self._wakeup = asyncio.Event()
        self._added = self._ended = 0
        self._progress = asyncio.Event()

    async def run(self) -> None:
        """Push queued messages to Redis until cancelled."""
        while True:
            await self._wakeup.wait()
            self._wakeup.clear()
            plain = extended = b""  # all subscribers of a message share one conversion
            while self._waiting:
                batch: list[_PendingPush] = []
                size_bytes = 0
                while self._waiting and len(batch) < BATCH_COUNT and size_bytes < BATCH_BYTES:
                    one = self._waiting.popleft()
                    if one.large_json:
                        if one.push.value is not plain:
                            plain = one.push.value
                            extended = await with_large_json(plain, one.large_json, self._store.accepts_value)
                        one = one._replace(push=one.push._replace(value=extended))
                    batch.append(one)
                    size_bytes += len(batch[-1].push.value)
                outcomes = await self._store.push([waiting.push for waiting in batch])
                for waiting, outcome in zip(batch, outcomes, strict=True):
                    self._pushed(waiting, outcome)
                self._ended += len(batch)
                self._progress.set()

    async def written(self) -> None:
        """Wait until Redis has executed every push of a topic message to a subscriber's list that is queued so far."""
        added = self._added
        while self._ended < added:
            self._progress.clear()
            await self._progress.wait()

    def is_crowded(self, topic: str, author: PeerId) -> bool:
        """Return whether so much waits for Redis that a publisher's further messages should stay packed."""
        return self._quota.is_crowded(topic, author)

    def give(
        self,
        subscriber: Subscriber,
        author: PeerId,
        publication: Publication,
        value: bytes,
        *,
        old: bool = False,
        earlier: bool = False,
    ) -> None:
        """Queue a publication for a subscriber, unless the subscriber's filter excludes the publisher.

        Args:
            subscriber: the recipient.
            author: the publisher.
            publication: the publication.
            value: the Redis list entry, from `message_of`.
            old: whether the publication predates the subscription. It is then pushed only if the list has already
                received messages of this publisher.
            earlier: whether the publication is one of the past messages that the subscriber requested. These are
                delivered first, while new messages are held back.
        """
        if not subscriber.accepts(author):
            return
        if not self._quota.has_capacity(subscriber.wants.topic, author):
            self.missed(subscriber, author, publication)
        elif subscriber.held is None or earlier:
            self._add(
                subscriber, author, _push(subscriber, author, publication, "o" if old else "m", value), publication
            )
        elif not old:
            subscriber.held.append((author, publication))
            subscriber.held_bytes += charged_size(value)
            self._quota.add(subscriber.wants.topic, author, charged_size(value))

    def release(self, subscriber: Subscriber) -> None:
        """Stop holding back live messages for a new subscriber, and queue them for its Redis list.

        They were held back so that the past messages that the subscriber requested could be delivered first.
        """
        topic = subscriber.wants.topic
        held = subscriber.held or []
        subscriber.held = None
        subscriber.held_bytes = 0
        for author, publication in held:
            value = message_of(topic, author, publication)
            self._quota.remove(topic, author, charged_size(value))
            self._add(subscriber, author, _push(subscriber, author, publication, "m", value), publication)

    def missed(self, subscriber: Subscriber, author: PeerId, publication: Publication) -> None:
        """Record that a publication was dropped instead of pushed to a subscriber's list, so that the subscriber is
        told later.
        """
        if subscriber.accepts(author):
            self._miss(subscriber, author, _push(subscriber, author, publication, "m", b""))

    def name_missed(self, subscriber: Subscriber) -> None:
        """Queue a notice for each publisher whose messages a slow subscriber has missed.

        The notices tell the subscriber of the gaps, and are pushed to its Redis list if that has space.
        """
        behind, subscriber.behind = subscriber.behind, {}
        for author, push in behind.items():
            topic = subscriber.wants.topic
            now_s = int(time.time())
            value = topic_message(topic, source=str(author), number=push.number, now_s=now_s, run=push.run)
            self._add(subscriber, author, push._replace(kind="n", value=value))

    def count_dropped(self, subscriber: Subscriber, count: int) -> None:
        """Record for the metrics and the status that a subscriber has lost `count` messages."""
        self.counts["not delivered"] += count
        subscriber.dropped += count
        subscriber.is_stored = False
        subscriber.dropped_at_s = time.monotonic()

    def _add(self, subscriber: Subscriber, author: PeerId, push: Push, of: Publication | None = None) -> None:
        large = of.data if of and len(of.data) > PAYLOAD_BYTES_MAX and of.schema and may_be_json(of.schema) else b""
        self._waiting.append(_PendingPush(subscriber, author, push, large))
        self._quota.add(subscriber.wants.topic, author, charged_size(push.value))
        self._added += 1
        self._wakeup.set()

    def _pushed(self, waiting: _PendingPush, outcome: int) -> None:
        subscriber, author, push, _ = waiting
        self._quota.remove(subscriber.wants.topic, author, charged_size(push.value))
        if outcome == PUSHED:
            subscriber.overflows = False
            _note_given(subscriber, author, push)
        if outcome in (FULL, NO_ROOM):
            subscriber.overflows = True
            self._miss(subscriber, author, push._replace(value=b""))
        elif outcome == TOO_OLD:
            count_too_old(self.counts, subscriber.wants.topic, author)
        elif outcome == NO_LIST:
            event(_LOG, logging.INFO, "ended a subscription: its Redis key is not a list", list=push.list_name)
            self._gone(subscriber)
        elif outcome == PUSHED and push.kind != "n":
            self.counts["delivered"] += 1

    def _miss(self, subscriber: Subscriber, author: PeerId, push: Push) -> None:
        last = subscriber.behind.get(author)
        if last is None or _is_later(push, last):
            if push.kind != "n":  # a notice is tried again every second
                self.count_dropped(subscriber, 1)
            subscriber.behind[author] = push


def count_too_old(counts: Counter[str], topic: str, author: PeerId) -> None:
    """Count, in `counts["too old"]`, a topic message that was dropped because it predates its publisher's last restart.

    Log a warning only when the count reaches a power of two, because a peer can replay old messages.
    """
    counts["too old"] += 1
    if counts["too old"].bit_count() == 1:
        text = "dropped a message that is older than its publisher's last restart; if this repeats, check that clock"
        event(_LOG, logging.WARNING, text, topic=topic, author=author, dropped=counts["too old"])


def _push(subscriber: Subscriber, author: PeerId, publication: Publication, kind: str, value: bytes) -> Push:
    name, topic = subscriber.key
    epoch, number, sent_at_ms, _, _, _, run, run_first, _ = publication
    last = subscriber.given.get(author)
    since = last.since if last else first_due(subscriber, author, publication) if kind == "m" else 0
    return Push(name, f"{author} {topic}", epoch, number, kind, value, run, run_first, sent_at_ms, since)


def first_due(subscriber: Subscriber, author: PeerId, publication: Publication) -> int:
    """Return the publisher's lowest number that is known to be younger than the subscription, or 0."""
    if subscriber.held is not None:  # requested history starts anywhere
        return 0
    for began_ms, first in ((publication.epoch, 1), (publication.run, publication.run_first)):
        if publication.local_s(began_ms, time.time()) > subscriber.since_s:
            return first
    dropped = subscriber.behind.get(author)
    return (dropped.since or dropped.number) if dropped else 0


def _note_given(subscriber: Subscriber, author: PeerId, push: Push) -> None:
    last = subscriber.given.pop(author, None)
    since = min(last.since, push.number) if last and last.epoch == push.epoch else push.number
    subscriber.given[author] = push._replace(value=b"", since=since)
    if len(subscriber.given) > GIVEN_MAX:
        del subscriber.given[next(iter(subscriber.given))]


def _is_later(push: Push, last: Push) -> bool:
    if (push.run, push.epoch) == (last.run, last.epoch):
        return push.number > last.number
    return (push.run, push.epoch) > (last.run, last.epoch) or push.sent_at_ms > last.sent_at_ms


def message_of(topic: str, author: PeerId, publication: Publication) -> bytes:
    """Encode a published message as the JSON entry for subscribers' Redis lists, without the entry's end.

    The bytes stop before the value of the last field, `missed`, which reports skipped messages. The Lua script that
    pushes the entry appends that value.
    """
    return topic_message(
        topic,
        source=str(author),
        number=publication.number,
        data=publication.data,
        schema=publication.schema,
        now_s=int(publication.sent_at_s),
        run=publication.run,
    )

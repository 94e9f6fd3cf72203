"""Gives what comes in topics to the lists of programs, through one script for whatever is ready."""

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
from rmb_peer.gossip.store import FULL, NO_LIST, PUSHED, TOO_OLD, Push, TopicStore
from rmb_peer.queues.topic_messages import Subscription, topic_message
from rmb_peer.runtime.logs import event, get_logger

BATCH_COUNT, BATCH_BYTES = 256, 4 * 1024 * 1024
"""What one script pushes; it blocks the store meanwhile."""

WAITING_BYTES_MAX = 64 * 1024 * 1024
"""Bytes of one author that wait for the store; see `Quota.has_capacity`. Programs are told what they miss."""

GIVEN_MAX = 16_384
"""Authors per subscriber whose last push is remembered."""

_LOG = get_logger("topics")


@dataclass(slots=True, eq=False)
class Subscriber:
    """One list and one topic.

    Attributes:
        wants: what its program asked for.
        since_s: Unix time at which it began.
        ends_at_s: when it ends unless renewed (monotonic).
        held: new messages with their authors, while they wait for earlier ones that are still to come.
        held_bytes: their size as list entries.
        behind: authors of whom it has missed something, with the last publication that it missed.
        full_since_s: since when its list takes nothing (monotonic).
        given: by author, the last push to its list, without the value.
        known_since_s: when it began or was read from the store (monotonic).
    """

    wants: Subscription
    since_s: float
    ends_at_s: float | None = None
    held: list[tuple[PeerId, Publication]] | None = None
    held_bytes: int = 0
    behind: dict[PeerId, Push] = field(default_factory=dict)
    full_since_s: float | None = None
    given: dict[PeerId, Push] = field(default_factory=dict)
    known_since_s: float = field(default_factory=time.monotonic)

    @property
    def key(self) -> tuple[str, str]:
        """List and topic."""
        return self.wants.list_name, self.wants.topic

    def began_after(self, unix_s: float, now_s: float) -> bool:
        """Whether it began after a time, even if the clock was ahead when it began."""
        return unix_s < min(self.since_s, now_s - (time.monotonic() - self.known_since_s))


class _Waiting(NamedTuple):
    subscriber: Subscriber
    author: PeerId
    push: Push


class Subscribers:
    """Everything on its way to lists.

    Attributes:
        counts: how pushes ended.
    """

    def __init__(
        self,
        store: TopicStore,
        gone: Callable[[Subscriber], None],
        is_closed: Callable[[str], bool] = lambda topic: False,
    ) -> None:
        """`run` pushes; `gone` is told of a subscriber whose list is none any more."""
        self.counts: Counter[str] = Counter()
        self._store = store
        self._gone = gone
        self._waiting: deque[_Waiting] = deque()
        self._quota = Quota(WAITING_BYTES_MAX, is_closed)
        self._something = asyncio.Event()
        self._added = self._ended = 0
        self._progress = asyncio.Event()

    async def run(self) -> None:
        """Push until cancelled."""
        while True:
            await self._something.wait()
            self._something.clear()
            while self._waiting:
                batch: list[_Waiting] = []
                size_bytes = 0
                while self._waiting and len(batch) < BATCH_COUNT and size_bytes < BATCH_BYTES:
                    batch.append(self._waiting.popleft())
                    size_bytes += len(batch[-1].push.value)
                outcomes = await self._store.push([waiting.push for waiting in batch])
                for waiting, outcome in zip(batch, outcomes, strict=True):
                    self._pushed(waiting, outcome)
                self._ended += len(batch)
                self._progress.set()

    async def written(self) -> None:
        """Wait until the store has all that was given so far."""
        added = self._added
        while self._ended < added:
            self._progress.clear()
            await self._progress.wait()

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
        """Give a subscriber a publication.

        Args:
            subscriber: who gets it.
            author: who published it.
            publication: what.
            value: its `message_of`.
            old: it was sent before the subscription began; so it counts only for those who know its author.
            earlier: it is one of those that new messages wait for.
        """
        if subscriber.wants.authors and author not in subscriber.wants.authors:
            return
        if not self._quota.has_capacity(subscriber.wants.topic, author):
            self.missed(subscriber, author, publication)
        elif subscriber.held is None or earlier:
            self._add(subscriber, author, _push(subscriber, author, publication, "o" if old else "m", value))
        elif not old:
            subscriber.held.append((author, publication))
            subscriber.held_bytes += len(value)
            self._quota.add(subscriber.wants.topic, author, len(value))

    def release(self, subscriber: Subscriber) -> None:
        """The earlier messages are complete: give a subscriber the new ones that were held."""
        topic = subscriber.wants.topic
        held, subscriber.held, subscriber.held_bytes = subscriber.held or [], None, 0
        for author, publication in held:
            value = message_of(topic, author, publication)
            self._quota.remove(topic, author, len(value))
            self._add(subscriber, author, _push(subscriber, author, publication, "m", value))

    def missed(self, subscriber: Subscriber, author: PeerId, publication: Publication) -> None:
        """A publication was dropped before it got here; `name_missed` reports it."""
        if not subscriber.wants.authors or author in subscriber.wants.authors:
            self._miss(subscriber, author, _push(subscriber, author, publication, "n", b""))

    def name_missed(self, subscriber: Subscriber) -> None:
        """Tell a subscriber that has not kept up what it lacks, as soon as its list has room."""
        behind, subscriber.behind = subscriber.behind, {}
        for author, push in behind.items():
            topic, now_s = subscriber.wants.topic, int(time.time())
            value = topic_message(topic, source=str(author), number=push.number, now_s=now_s, run=push.run)
            self._add(subscriber, author, push._replace(kind="n", value=value))

    def _add(self, subscriber: Subscriber, author: PeerId, push: Push) -> None:
        self._waiting.append(_Waiting(subscriber, author, push))
        self._quota.add(subscriber.wants.topic, author, len(push.value))
        self._added += 1
        self._something.set()

    def _pushed(self, waiting: _Waiting, outcome: int) -> None:
        subscriber, author, push = waiting
        self._quota.remove(subscriber.wants.topic, author, len(push.value))
        if outcome == PUSHED:
            subscriber.full_since_s = None
            _note_given(subscriber, author, push)
        if outcome == FULL:
            subscriber.full_since_s = subscriber.full_since_s or time.monotonic()
            self._miss(subscriber, author, push._replace(value=b""))
        elif outcome == TOO_OLD:
            count_too_old(self.counts, subscriber.wants.topic, author)
        elif outcome == NO_LIST:
            event(_LOG, logging.INFO, "a subscription has ended: its list is none any more", list=push.list_name)
            self._gone(subscriber)
        elif outcome == PUSHED and push.kind != "n":
            self.counts["delivered"] += 1

    def _miss(self, subscriber: Subscriber, author: PeerId, push: Push) -> None:
        last = subscriber.behind.get(author)
        if last is None or _is_later(push, last):
            self.counts["not delivered"] += 1
            subscriber.behind[author] = push


def count_too_old(counts: Counter[str], topic: str, author: PeerId) -> None:
    """Count a dropped message. It is logged ever more rarely, because a peer can replay old messages."""
    counts["too old"] += 1
    if counts["too old"].bit_count() == 1:
        text = "dropped a message that is older than its author's last restart; if this repeats, check that clock"
        event(_LOG, logging.WARNING, text, topic=topic, author=author, dropped=counts["too old"])


def _push(subscriber: Subscriber, author: PeerId, publication: Publication, kind: str, value: bytes) -> Push:
    name, topic = subscriber.key
    epoch, number, sent_at_ms, _, _, _, run, run_first = publication
    last = subscriber.given.get(author)
    since = last.since if last else 0
    return Push(name, f"{author} {topic}", epoch, number, kind, value, run, run_first, sent_at_ms, since)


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
    """A publication as its subscribers read it, without the value of `missed`."""
    return topic_message(
        topic,
        source=str(author),
        number=publication.number,
        data=publication.data,
        schema=publication.schema,
        now_s=int(publication.sent_at_s),
        run=publication.run,
    )

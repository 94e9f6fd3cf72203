"""Read access to committed messages, from any message number and at the reader's own pace."""

import asyncio
import logging
from bisect import bisect_right
from collections import deque
from collections.abc import AsyncIterator, Iterable, Iterator
from dataclasses import replace
from typing import NamedTuple

from rmb_peer.px.application import SECRET_PREFIX
from rmb_peer.px.core.events import Deliver
from rmb_peer.px.core.member import Member
from rmb_peer.px.core.state import Era, State
from rmb_peer.px.storage.reader import Archive, Damaged
from rmb_peer.px.storage.writer import Journal
from rmb_peer.runtime.logs import event, get_logger

RECENT_BYTES = 8 << 20
"""Size of the in-memory cache of recent messages. Older messages are read from the journal."""

PORTION_BYTES = 256 << 10
AGAIN_S = 0.1

_HIDDEN = SECRET_PREFIX + b'"not shown"}'
_log = get_logger("px")


class Missing(NamedTuple):
    """A range of message numbers that this member no longer retains."""

    first: int
    last: int


News = Deliver | Missing | Era


class History:
    """Read access to the px log's committed messages, for local readers that follow the log (subscribers).

    Recent messages are cached in memory. Slow subscribers read from the journal on disk, and never block consensus.

    Attributes:
        last: the number of the last committed message.
        sent: for each socket client that follows the log, the number of the last message that was sent to it.
    """

    def __init__(self, journal: Journal, state: State) -> None:
        self._journal = journal
        self._hides_secrets = bool(journal.identity.application)
        self._state = state
        self._recent: deque[Deliver] = deque()
        self._bytes = 0
        self._news = asyncio.Event()
        self.last = 0
        self.sent: dict[object, int] = {}

    def add(self, deliver: Deliver) -> None:
        """Cache the newly committed messages in `deliver`, and wake the readers that wait for messages in `follow`."""
        self._recent.append(deliver)
        self.last = deliver.last
        self._bytes += _size_bytes(deliver)
        while self._bytes > RECENT_BYTES and len(self._recent) > 1:
            self._bytes -= _size_bytes(self._recent.popleft())
        self.wake()

    def skip_to(self, number: int) -> None:
        """Empty the cache of recent messages, and make `number` the last committed message number.

        Call this after loading a snapshot that covers the log up to that message.
        """
        self._recent.clear()
        self._bytes = 0
        self.last = number
        self.wake()

    def wake(self) -> None:
        """Wake all readers that wait in `follow`, so that they check for newly committed messages."""
        self._news.set()
        self._news.clear()

    async def eras(self) -> tuple[Era, ...]:
        """Return the sections of the log, once this member has applied the start of its own cluster's section."""
        while self._journal.identity.cluster not in dict(self._state.eras):
            await self._news.wait()
        return self._state.eras

    async def follow(
        self, number: int, cluster: str = "", portion_bytes: int = PORTION_BYTES
    ) -> AsyncIterator[list[News]]:
        """Yield the committed messages from `number` on in batches, and then new messages as they are committed.

        A `Missing` item stands for messages that are no longer retained. An `Era` item shows where a disaster recovery
        started a new cluster.

        Args:
            number: the first message to yield.
            cluster: the id of the cluster from which the reader got its earlier messages. If a recovery has replaced
                that cluster at an earlier message, reading resumes at the first message after the recovery.
            portion_bytes: a batch ends with the log entry that reaches this size.
        """
        ids = [era.cluster for era in await self.eras()] if cluster else []
        known = ids.index(cluster) + 1 if cluster in ids else 0 if cluster else 1
        older: Iterator[Deliver | Missing] = iter(())
        first = number
        while True:
            era = next(iter(self._state.eras[known:]), None)
            if era is not None and era.after < number:
                known += 1
                if cluster or era.after + 1 >= first:
                    number = era.after + 1 if cluster and number == first else number
                    yield [era]
                continue
            if number > self.last:
                await self._news.wait()
                continue
            upto = era.after if era is not None else self.last
            if self._recent and number >= self._recent[0].first:
                portion = _portion(self._remembered(number), upto, portion_bytes)
                older = iter(())
            elif not (portion := await asyncio.to_thread(_portion, older, upto, portion_bytes)):
                older = replay(self._journal.archive, number)
                portion = await asyncio.to_thread(_portion, older, upto, portion_bytes)
            if portion:
                number = portion[-1].last + 1
                yield [*(map(_without_secrets, portion) if self._hides_secrets else portion)]
            await asyncio.sleep(0 if portion else AGAIN_S)  # empty: the journal lags behind the cache

    def _remembered(self, number: int) -> Iterator[Deliver]:
        begin = bisect_right(self._recent, number, key=lambda deliver: deliver.first) - 1
        return (_from(self._recent[index], number) for index in range(begin, len(self._recent)))


def _without_secrets(news: Deliver | Missing) -> Deliver | Missing:
    if isinstance(news, Missing):
        return news
    shown = (
        replace(one, data=tuple(_HIDDEN if data.startswith(SECRET_PREFIX) else data for data in one.data))
        for one in news.messages
    )
    return news._replace(messages=tuple(shown))


def onlooker() -> Member:
    """Return a consensus state machine (`Member`) for replaying a journal to read its committed messages.

    It has no member id and belongs to no cluster.
    """
    return Member("", frozenset(), lambda: 0)


def replay(archive: Archive, number: int) -> Iterator[Deliver | Missing]:
    """Yield the committed messages from message `number` on, read from the write-ahead log `archive`.

    A range of messages that was deleted or is damaged is yielded as `Missing`.
    """
    starts = archive.starts()
    for index, start in enumerate(starts):
        if any(later.number < number for later in starts[index + 1 :]):
            continue
        if start.number >= number:
            yield Missing(number, start.number)
            number = start.number + 1
        try:
            for deliver in onlooker().restore(archive.records(start)):
                if type(deliver) is Deliver and deliver.last >= number:
                    yield _from(deliver, number)
                    number = deliver.last + 1
        except FileNotFoundError:
            pass  # truncated concurrently
        except Damaged as damaged:
            if start != starts[-1]:  # else it may be a block that is being written
                event(_log, logging.ERROR, "history is damaged; other members may have it", reason=str(damaged))
        if archive.starts()[-1:] != starts[-1:]:
            return  # a new snapshot ended the read, which is not a gap


def _portion(source: Iterable[Deliver | Missing], upto: int, room_bytes: int) -> list[Deliver | Missing]:
    portion = []
    for item in source:
        portion.append(item)
        room_bytes -= _size_bytes(item) if type(item) is Deliver else 0
        if room_bytes <= 0 or item.last >= upto:
            break
    return portion


def _size_bytes(deliver: Deliver) -> int:
    return sum(submission.size_bytes for submission in deliver.messages)


def _from(deliver: Deliver, number: int) -> Deliver:
    if deliver.first >= number:
        return deliver
    skip = number - deliver.first
    messages = []
    for submission in deliver.messages:
        if (rest := submission.from_seq(submission.seq + max(skip, 0))) is not None:
            messages.append(rest)
        skip -= len(submission.data)
    return deliver._replace(first=number, messages=tuple(messages))

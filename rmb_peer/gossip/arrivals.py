"""Publications of others on their way to subscribers: each author's in order, although some have to wait.

One waits when its data is large and has to be fetched, or when its author was killed and what it said before is still
being fetched from others.
"""

import asyncio
import heapq
from collections.abc import Callable
from itertools import count
from typing import NamedTuple, Protocol

from rmb_peer.gossip.core.messages import PeerId, TopicId
from rmb_peer.gossip.core.publication import Publication
from rmb_peer.gossip.large_data import PATIENCE_S, LargeData
from rmb_peer.gossip.membership import Topic
from rmb_peer.gossip.quota import Quota
from rmb_peer.gossip.store import Position

GAP_S = 60.0
"""How long the first message after a restart waits for those before it, unless the core knows of them."""

WAITING_BYTES_MAX = 64 * 1024 * 1024
"""Memory for the waiting publications of one author; see `Quota.has_capacity`. More are reported as missed."""

AUTHORS_MAX = 16_384
"""Authors in a topic of whom the last number is remembered: as many as the core remembers."""

Lane = tuple[Topic, PeerId]
"""A topic and an author."""


class Arrival(NamedTuple):
    """What came.

    Attributes:
        publication: what.
        life: incarnation of its author.
        via: who sent it.
        replayed: see `Delivered`.
        batch: see `Position`.
    """

    publication: Publication
    life: int
    via: PeerId
    replayed: bool
    batch: int = 0


class Give(Protocol):
    """Gives a publication to subscribers."""

    def __call__(self, topic: Topic, author: PeerId, publication: Publication, *, replayed: bool = False) -> None:
        """See `Subscriptions.give`."""
        ...


class Arrivals:
    """All that is on its way."""

    def __init__(
        self,
        large: LargeData,
        give: Give,
        tasks: asyncio.TaskGroup,
        lacks: Callable[[TopicId, PeerId], bool] = lambda topic, author: False,
        *,
        is_closed: Callable[[TopicId], bool] = lambda topic: False,
        missed: Callable[[Topic, PeerId, Publication], None] = lambda topic, author, publication: None,
    ) -> None:
        """`tasks` owns what waits; for `lacks` see `GossipNode`; `missed` tells subscribers what the quota dropped."""
        self._lacks, self._missed = lacks, missed
        self._large, self._give, self._tasks = large, give, tasks
        self._waiting: dict[Lane, list[tuple[tuple[int, int, int], int, Arrival]]] = {}
        """Heaps, by `Publication.order` and order of arrival."""
        self._order = count()
        self._quota: Quota[Topic] = Quota(WAITING_BYTES_MAX, lambda topic: is_closed(topic.id))
        self._dropped: dict[Lane, Arrival] = {}
        """The last publication that the quota dropped, until those before it are delivered."""

    def came(self, topic: Topic, author: PeerId, arrival: Arrival) -> None:
        """Give it to subscribers, now or in its turn."""
        lane, publication = (topic, author), arrival.publication
        is_next = lane not in self._waiting and not _is_early(topic.positions.get(author), arrival)
        if is_next and publication.reference is None:
            self._hand_over(topic, author, arrival, publication)
        elif self._quota.has_capacity(topic, author):
            if lane not in self._waiting:
                self._waiting[lane] = []
                self._tasks.create_task(self._in_turn(topic, author))
            self._quota.add(topic, author, _size_of(publication))
            heapq.heappush(self._waiting[lane], (publication.order, next(self._order), arrival))
        else:
            topic.counts["over quota"] += 1
            if lane in self._waiting:
                self._dropped[lane] = arrival
            else:
                self._report_dropped(topic, author, arrival)

    async def _in_turn(self, topic: Topic, author: PeerId) -> None:
        waiting = self._waiting[topic, author]
        clock = asyncio.get_running_loop().time
        moved_s = clock()
        while waiting:
            first = waiting[0][-1]
            if _is_early(topic.positions.get(author), first) and (
                clock() < moved_s + GAP_S or self._lacks(topic.id, author)
            ):
                await asyncio.sleep(0.05)
                continue
            heapq.heappop(waiting)
            self._quota.remove(topic, author, _size_of(first.publication))
            publication = await self._large.fill(
                topic, first.publication, (first.via, author), moved_s + PATIENCE_S - clock()
            )
            if publication is None:
                topic.counts["not found"] += 1
            else:
                self._hand_over(topic, author, first, publication)
                moved_s = clock()
        del self._waiting[topic, author]
        if dropped := self._dropped.pop((topic, author), None):
            self._report_dropped(topic, author, dropped)

    def _report_dropped(self, topic: Topic, author: PeerId, arrival: Arrival) -> None:
        """Do not wait for the author's next publication to reveal the loss: there may be none."""
        last = topic.positions.get(author)
        if last is None or last.epoch != arrival.publication.epoch or last.number < arrival.publication.number:
            self._advance(topic, author, arrival)
            topic.counts["missed"] += 1
            self._missed(topic, author, arrival.publication)

    def _hand_over(self, topic: Topic, author: PeerId, arrival: Arrival, publication: Publication) -> None:
        self._advance(topic, author, arrival)
        self._give(topic, author, publication, replayed=arrival.replayed)

    def _advance(self, topic: Topic, author: PeerId, arrival: Arrival) -> None:
        publication = arrival.publication
        now = Position(publication.epoch, publication.number, arrival.life, arrival.batch)
        last = topic.positions.pop(author, now)
        topic.positions[author] = max(last, now) if now.epoch == last.epoch else now  # epochs have no order
        if len(topic.positions) > AUTHORS_MAX:
            del topic.positions[next(iter(topic.positions))]
        if now.epoch == last.epoch and now.number > last.number + 1:
            topic.counts["missed"] += now.number - last.number - 1


def _size_of(publication: Publication) -> int:
    """The memory of its variable parts. A string takes up to four bytes per character."""
    return len(publication.data) + 4 * len(publication.schema or "")


def _is_early(last: Position | None, arrival: Arrival) -> bool:
    """Whether its author has another life by now, and something between the two has not come."""
    if last is None or last.life == arrival.life:
        return False
    return arrival.publication.epoch == last.epoch and arrival.publication.number > last.number + 1

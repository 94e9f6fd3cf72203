"""Publications of others on their way to subscribers: each author's in order, although some have to wait.

One waits when its data is large and has to be fetched, or when its author was killed and what it said before is still
being fetched from others.
"""

import asyncio
import heapq
from collections.abc import Callable
from itertools import count
from typing import NamedTuple, Protocol

from rmb_peer.endpoint.allowance import Allowance
from rmb_peer.gossip.core.messages import PeerId, TopicId
from rmb_peer.gossip.core.publication import Publication
from rmb_peer.gossip.large_data import PATIENCE_S, LargeData
from rmb_peer.gossip.membership import Topic
from rmb_peer.gossip.store import Position

GAP_S = 60.0
"""How long the first message after a restart waits for those before it, unless the core knows of them."""

WAITING_MAX, WAITING_BYTES_MAX = 100_000, 64 * 1024 * 1024
"""Publications that wait, and their data. More are missed."""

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
    ) -> None:
        """`tasks` owns what waits; for `lacks` see `GossipNode`."""
        self._lacks = lacks
        self._large, self._give, self._tasks = large, give, tasks
        self._waiting: dict[Lane, list[tuple[int, int, int, Arrival]]] = {}
        """Heaps, by epoch, number and order of arrival."""
        self._order = count()
        self._room = Allowance(WAITING_MAX, WAITING_BYTES_MAX)

    def came(self, topic: Topic, author: PeerId, arrival: Arrival) -> None:
        """Give it to subscribers, now or in its turn."""
        lane, publication = (topic, author), arrival.publication
        if lane not in self._waiting:
            if publication.reference is None and not _is_early(topic.positions.get(author), arrival):
                self._hand_over(topic, author, arrival, publication)
                return
            self._waiting[lane] = []
            self._tasks.create_task(self._in_turn(topic, author))
        if self._room.enter(len(publication.data)):
            heapq.heappush(self._waiting[lane], (publication.epoch, publication.number, next(self._order), arrival))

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
            self._room.leave(len(first.publication.data))
            publication = await self._large.fill(
                topic, first.publication, (first.via, author), moved_s + PATIENCE_S - clock()
            )
            if publication is not None:
                self._hand_over(topic, author, first, publication)
                moved_s = clock()
        del self._waiting[topic, author]

    def _hand_over(self, topic: Topic, author: PeerId, arrival: Arrival, publication: Publication) -> None:
        now = Position(publication.epoch, publication.number, arrival.life, arrival.batch)
        last = topic.positions.pop(author, now)
        topic.positions[author] = max(last, now)
        if len(topic.positions) > AUTHORS_MAX:
            del topic.positions[next(iter(topic.positions))]
        if now.epoch == last.epoch and now.number > last.number + 1:
            topic.counts["missed"] += now.number - last.number - 1
        self._give(topic, author, publication, replayed=arrival.replayed)


def _is_early(last: Position | None, arrival: Arrival) -> bool:
    """Whether its author has another life by now, and something between the two has not come."""
    if last is None or last.life == arrival.life:
        return False
    return arrival.publication.epoch == last.epoch and arrival.publication.number > last.number + 1

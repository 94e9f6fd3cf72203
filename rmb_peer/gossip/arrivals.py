"""Reorder buffer that delivers received publications (topic messages) to subscribers, in order per publisher.

A publication is buffered while its payload, if too large for a gossip message, is fetched separately. It also waits
while publications from before a crash of its publisher are fetched from other peers.
"""

import asyncio
import heapq
from collections.abc import Callable
from itertools import count
from typing import NamedTuple, Protocol

from rmb_peer.gossip.core.messages import PeerId, TopicId
from rmb_peer.gossip.core.publication import Publication
from rmb_peer.gossip.large_data import FETCH_TIMEOUT_S, LargeData
from rmb_peer.gossip.membership import JoinedTopic
from rmb_peer.gossip.quota import Quota
from rmb_peer.gossip.store import Position
from rmb_peer.protocol.shares import ShareOf, share_of

GAP_S = 60.0
"""Seconds to wait for a restarted publisher's missing messages from before the restart.

Its new messages are held back meanwhile. The wait is extended while the missing ones are still being fetched. If
fetching them has already failed, only that extension applies.
"""

WAITING_BYTES_MAX = 64 * 1024 * 1024
"""Memory limit for one publisher's publications in the reorder buffer (see `Quota.has_capacity`).

Further ones are dropped and reported to subscribers as missed.
"""

AUTHORS_MAX = 16_384
"""Maximum number of publishers per topic whose last sequence number is tracked; equal to `Limits.authors`."""

Lane = tuple[JoinedTopic, PeerId]
"""A topic and a publisher: the unit within which publications are ordered."""


class ReceivedPublication(NamedTuple):
    """A received publication with its delivery metadata.

    Attributes:
        publication: the publication.
        life: the publisher's incarnation, which increases when its gateway restarts.
        via: the neighbor that forwarded the publication.
        replayed: whether this gateway requested it, because it had missed it or wanted the topic's earlier messages.
        batch: delivering this publication completes the publisher's batches up to this number. A batch is a gossip
            message with several publications.
    """

    publication: Publication
    life: int
    via: PeerId
    replayed: bool
    batch: int = 0


class DeliverPublication(Protocol):
    """Callback that delivers a publication to the local subscribers of its topic."""

    def __call__(self, topic: JoinedTopic, author: PeerId, publication: Publication, *, replayed: bool = False) -> None:
        """Deliver a publication to the topic's local subscribers.

        `replayed` means that this gateway requested it, because it had missed it or wanted the topic's earlier
        messages.
        """
        ...


class Arrivals:
    """Reorder buffer for received publications, with one queue per topic and publisher."""

    def __init__(
        self,
        large: LargeData,
        give: DeliverPublication,
        tasks: asyncio.TaskGroup,
        lacks: Callable[[TopicId, PeerId], bool] = lambda topic, author: False,
        *,
        is_closed: Callable[[TopicId], bool] = lambda topic: False,
        missed: Callable[[JoinedTopic, PeerId, Publication], None] = lambda topic, author, publication: None,
        not_found: Callable[[JoinedTopic, PeerId, ReceivedPublication], None] = lambda topic, author, arrival: None,
        share: ShareOf = share_of,
    ) -> None:
        """Create an empty reorder buffer.

        Args:
            large: fetches data that is too large for a gossip message.
            give: delivers a publication to the subscribers.
            tasks: owns the delivery tasks.
            lacks: returns whether messages of a publisher are still being fetched.
            is_closed: returns whether a topic is restricted by a ticket or member list; those have their own quota.
            missed: notifies subscribers of a publication that was dropped for exceeding the quota.
            not_found: notifies them of one whose large data could not be fetched.
            share: returns the key of a publisher in the quota.
        """
        self._lacks = lacks
        self._missed = missed
        self._not_found = not_found
        self._large = large
        self._give = give
        self._tasks = tasks
        self._waiting: dict[Lane, list[tuple[tuple[int, int, int], int, ReceivedPublication]]] = {}
        """Publications that wait for delivery: one heap per topic and publisher, sorted in publishing order and then by
        arrival.
        """
        self._order = count()
        self._quota: Quota[JoinedTopic] = Quota(WAITING_BYTES_MAX, lambda topic: is_closed(topic.id), share)
        self._dropped: dict[Lane, ReceivedPublication] = {}
        """For each topic and publisher, the last publication that was dropped for exceeding the memory quota.

        It is reported as missed once the earlier ones are delivered.
        """

    def came(self, topic: JoinedTopic, author: PeerId, arrival: ReceivedPublication) -> None:
        """Deliver a received publication to subscribers, or buffer it if it must wait.

        It waits for its publisher's earlier publications, and for the download of its payload if that is large. If the
        buffer's quota is exhausted, it is dropped and reported as missed.
        """
        lane = (topic, author)
        publication = arrival.publication
        is_next = lane not in self._waiting and not _is_early(topic.positions.get(author), arrival)
        if is_next and publication.reference is None:
            self._deliver(topic, author, arrival, publication)
        elif self._quota.has_capacity(topic, author):
            if lane not in self._waiting:
                self._waiting[lane] = []
                self._tasks.create_task(self._deliver_in_order(topic, author))
            self._quota.add(topic, author, _size_of(publication))
            heapq.heappush(self._waiting[lane], (publication.order, next(self._order), arrival))
        else:
            topic.counts["over quota"] += 1
            if lane in self._waiting:
                self._dropped[lane] = arrival
            else:
                self._report_dropped(topic, author, arrival)

    def holds(self, topic: JoinedTopic, author: PeerId) -> bool:
        """Return whether publications of a publisher wait here."""
        return (topic, author) in self._waiting

    def is_crowded(self, topic: JoinedTopic, author: PeerId, life: int) -> bool:
        """Return whether more of an incarnation should stay packed. An earlier one may be what the buffer waits for."""
        if not self._quota.is_crowded(topic, author):
            return False
        _, _, first = self._waiting[topic, author][0]
        return life >= first.life

    async def _deliver_in_order(self, topic: JoinedTopic, author: PeerId) -> None:
        waiting = self._waiting[topic, author]
        clock = asyncio.get_running_loop().time
        moved_s = clock()
        while waiting:
            first = waiting[0][-1]
            may_appear = author not in topic.given_up and clock() < moved_s + GAP_S
            if _is_early(topic.positions.get(author), first) and (may_appear or self._lacks(topic.id, author)):
                await asyncio.sleep(0.05)
                continue
            heapq.heappop(waiting)
            self._quota.remove(topic, author, _size_of(first.publication))
            publication = await self._large.fill(
                topic, first.publication, (first.via, author), moved_s + FETCH_TIMEOUT_S - clock()
            )
            if publication is None:
                topic.counts["not found"] += 1
                topic.give_up(author)
                self._not_found(topic, author, first)
            else:
                self._deliver(topic, author, first, publication)
                moved_s = clock()
        del self._waiting[topic, author]
        if dropped := self._dropped.pop((topic, author), None):
            self._report_dropped(topic, author, dropped)

    def _report_dropped(self, topic: JoinedTopic, author: PeerId, arrival: ReceivedPublication) -> None:
        """Tell subscribers that they missed a publication, which was dropped because the reorder buffer was full.

        Otherwise they might never notice, since the publisher may send no later publication that reveals the gap.
        """
        last = topic.positions.get(author)
        if last is None or last.epoch != arrival.publication.epoch or last.number < arrival.publication.number:
            self._advance(topic, author, arrival)
            topic.counts["missed"] += 1
            self._missed(topic, author, arrival.publication)

    def _deliver(
        self, topic: JoinedTopic, author: PeerId, arrival: ReceivedPublication, publication: Publication
    ) -> None:
        self._advance(topic, author, arrival)
        self._give(topic, author, publication, replayed=arrival.replayed)

    def _advance(self, topic: JoinedTopic, author: PeerId, arrival: ReceivedPublication) -> None:
        publication = arrival.publication
        now = Position(publication.epoch, publication.number, arrival.life, arrival.batch)
        last = topic.positions.pop(author, now)
        topic.positions[author] = max(last, now) if now.epoch == last.epoch else now  # epochs have no order
        topic.end_gap(author, is_counted=now.epoch == last.epoch)
        if len(topic.positions) > AUTHORS_MAX:
            oldest = next(iter(topic.positions))
            del topic.positions[oldest]
            topic.end_gap(oldest, is_counted=False)
        if now.epoch == last.epoch and now.number > last.number + 1:
            topic.counts["missed"] += now.number - last.number - 1


def _size_of(publication: Publication) -> int:
    """Estimate a publication's memory use in bytes: its payload, plus four bytes per character of its content type."""
    return len(publication.data) + 4 * len(publication.schema or "")


def _is_early(last: Position | None, arrival: ReceivedPublication) -> bool:
    """Return whether `arrival` must wait for publications that its publisher sent before a restart.

    `last` holds the run and sequence number of the last publication delivered from that publisher, if any.
    """
    if last is None or last.life == arrival.life:
        return False
    return arrival.publication.epoch == last.epoch and arrival.publication.number > last.number + 1

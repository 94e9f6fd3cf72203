"""What comes from others, in the order of its numbers although some has to wait."""

import asyncio
from typing import Any, cast

import pytest

from rmb_peer.gossip import arrivals
from rmb_peer.gossip.arrivals import Arrivals, ReceivedPublication
from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.gossip.core.publication import Publication, Reference
from rmb_peer.gossip.large_data import LargeData
from rmb_peer.gossip.membership import JoinedTopic
from tests.support.waiting import NEVER_S, PATIENCE_S

REFERENCE = Reference(bytes(32), 5)


@pytest.fixture(autouse=True)
def _gaps_stay_open(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(arrivals, "GAP_S", NEVER_S)


class Subscribers:
    """Who is given publications, and where large data comes from when it is `there`."""

    def __init__(self) -> None:
        self.topic = JoinedTopic("news", bytes(32))
        self.given: list[int] = []
        self.there = asyncio.Event()
        self.changed = asyncio.Event()

    def give(self, topic: JoinedTopic, author: PeerId, publication: Publication, *, replayed: bool = False) -> None:
        self.given.append(publication.number)
        self.changed.set()

    async def fill(
        self, topic: JoinedTopic, publication: Publication, peers: Any, patience_s: float
    ) -> Publication | None:
        if publication.reference is None:
            return publication
        await self.there.wait()
        return publication._replace(data=b"large", reference=None) if publication.number != 13 else None

    async def until(self, *numbers: int) -> None:
        async with asyncio.timeout(PATIENCE_S):
            while self.given != [*numbers]:
                self.changed.clear()
                await self.changed.wait()


def arrival(number: int, life: int = 1, reference: Reference | None = None) -> ReceivedPublication:
    return ReceivedPublication(Publication(5, number, 0, None, b"", reference), life, 8, False)


async def test_large_data_holds_up_its_author_only() -> None:
    """What comes behind it waits, others do not; data that nobody has is left out."""
    there = Subscribers()
    async with asyncio.TaskGroup() as tasks:
        made = Arrivals(cast(LargeData, there), there.give, tasks)
        for each in (arrival(11), arrival(12, reference=REFERENCE), arrival(13, reference=REFERENCE), arrival(14)):
            made.came(there.topic, 7, each)
        made.came(there.topic, 9, arrival(1))
        assert there.given == [11, 1]
        there.there.set()
        await there.until(11, 1, 12, 14)


async def test_what_was_said_before_a_restart_comes_first() -> None:
    """Neighbors still fetch it from each other when the author is back already."""
    there = Subscribers()
    async with asyncio.TaskGroup() as tasks:
        made = Arrivals(cast(LargeData, there), there.give, tasks)
        for each in (arrival(1), arrival(4, life=2), arrival(3), arrival(2)):
            made.came(there.topic, 7, each)
        assert there.given == [1]
        await there.until(1, 2, 3, 4)


async def test_it_does_not_wait_for_ever(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody has what is missing."""
    monkeypatch.setattr(arrivals, "GAP_S", 0.05)
    there = Subscribers()
    async with asyncio.TaskGroup() as tasks:
        made = Arrivals(cast(LargeData, there), there.give, tasks)
        made.came(there.topic, 7, arrival(1))
        made.came(there.topic, 7, arrival(4, life=2))
        await there.until(1, 4)
    assert there.topic.counts["missed"] == 2


async def test_data_that_nobody_has_is_not_awaited_again_after_a_restart() -> None:
    there = Subscribers()
    there.there.set()
    async with asyncio.TaskGroup() as tasks:
        made = Arrivals(cast(LargeData, there), there.give, tasks)
        for each in (arrival(12), arrival(13, reference=REFERENCE), arrival(14, life=2)):
            made.came(there.topic, 7, each)
        await there.until(12, 14)

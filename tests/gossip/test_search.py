"""The search for somebody who takes part in a topic."""

import asyncio
import random
from typing import cast

import pytest

from rmb_peer.gossip import search
from rmb_peer.gossip.search import GROUP, ROUND_MAX, PeerSearch
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.errors import RegistryUnavailable
from tests.support.waiting import PATIENCE_S

ME = 3


class Registry:
    """Lists this many twins; fails as often as wanted."""

    def __init__(self, count: int, failures: int = 0) -> None:
        self.count, self.failures = count, failures

    async def listed(self, after: int, limit: int) -> list[int]:
        if self.failures:
            self.failures -= 1
            raise RegistryUnavailable("away")
        return list(range(after + 1, self.count + 1))[:limit]


async def found(registry: Registry, members: range) -> list[int]:
    """Whom it asks, group by group, until it asks a member."""
    neighbors: dict[int, None] = {}
    asked: list[int] = []
    done = asyncio.Event()

    def ask(twins: tuple[int, ...]) -> None:
        assert len(twins) <= GROUP
        asked.extend(twins)
        if set(twins) & set(members):
            neighbors[members[0]] = None
            done.set()

    looking = PeerSearch(cast(CachedRegistry, registry), ME, ask)
    assert looking.is_looking
    running = asyncio.create_task(looking.run(neighbors, asked=False))
    async with asyncio.timeout(PATIENCE_S):
        await done.wait()
        while looking.is_looking:
            await asyncio.sleep(0.01)
    running.cancel()
    return asked


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search, "random", random.Random(1))
    monkeypatch.setattr(search, "ANSWER_S", 0.05)
    monkeypatch.setattr(search, "AGAIN_S_FIRST", 0.01)
    monkeypatch.setattr(search, "AGAIN_S_MAX", 0.01)


async def test_a_small_network() -> None:
    """Everybody is asked once, but not ourselves, and nobody after somebody was found."""
    asked = await found(Registry(20), range(17, 18))
    assert ME not in asked
    assert len(set(asked)) == len(asked) <= 19
    assert 17 in asked[-GROUP:]


async def test_all_twins_are_surveyed_although_there_is_a_neighbor() -> None:
    surveyed: asyncio.Queue[tuple[int, ...]] = asyncio.Queue()
    registry = cast(CachedRegistry, Registry(100, failures=1))
    members: list[int] = []
    looking = PeerSearch(registry, ME, lambda twins: None, lambda: members or None, survey=surveyed.put_nowait)
    running = asyncio.create_task(looking.run({1}, asked=True))
    async with asyncio.timeout(PATIENCE_S):
        assert await surveyed.get() == ()
        assert sorted(await surveyed.get()) == list(range(1, 101))
        members.append(200)
        assert await surveyed.get() == (200,)
    running.cancel()


async def test_a_large_network_and_a_registry_that_is_away() -> None:
    """It goes on, from another place each time."""
    far = range(2 * ROUND_MAX, 4 * ROUND_MAX)
    asked = await found(Registry(far[-1], failures=2), far)
    assert max(asked) in far

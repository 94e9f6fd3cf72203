"""Looks for somebody who takes part in a topic, among the twins that the registry lists.

In a small network that finds everybody at once. In a large one it finds popular topics soon, and others when a program
names a peer.
"""

import asyncio
import random
from collections.abc import Callable, Collection

from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.registry.base import RegistryUnavailable
from rmb_peer.registry.cached import CachedRegistry

ROUND_MAX = 64
"""Twins that are asked in one round."""

GROUP = 8
"""Twins that are asked at the same time: more would all become neighbors, and displace others."""

ANSWER_S = 0.5
"""Pause between groups: several round trips."""

AGAIN_S_FIRST, AGAIN_S_MAX = 5.0, 600.0
"""Pauses between rounds while there is no neighbor. Estimate."""

KNOWN_S = 2.0
"""How long twins that are known have to answer before others are asked. Estimate."""


class PeerSearch:
    """The search for one topic.

    Attributes:
        is_looking: whether the first round is not over, and nobody is found.
    """

    def __init__(
        self,
        registry: CachedRegistry,
        me: PeerId,
        ask: Callable[[tuple[PeerId, ...]], None],
        members: Callable[[], Collection[PeerId] | None] = lambda: None,
        nobody: Callable[[], None] = lambda: None,
    ) -> None:
        """Prepare.

        Args:
            registry: lists twins.
            me: our own.
            ask: asks twins for a link.
            members: the topic's list, if it has one; it takes the place of the registry.
            nobody: hears of each round that was in vain.
        """
        self.is_looking = True
        self._registry, self._me, self._ask, self._members, self._nobody = registry, me, ask, members, nobody
        self._highest = me

    async def run(self, neighbors: Collection[PeerId], *, asked: bool) -> None:
        """Look until cancelled, whenever there is no neighbor.

        Args:
            neighbors: those that there are at any time.
            asked: whether some twins were asked already.
        """
        pauses = Backoff(AGAIN_S_FIRST, AGAIN_S_MAX, random.random)
        if asked:
            await _wait(neighbors, KNOWN_S)
        while True:
            if neighbors:
                pauses.reset()
            else:
                twins = await self._some()
                while twins and not neighbors:
                    self._ask(tuple(twins[:GROUP]))
                    del twins[:GROUP]
                    await _wait(neighbors, ANSWER_S)
                if not neighbors:
                    self._nobody()
            self.is_looking = False
            await asyncio.sleep(pauses.next_s())

    async def _some(self) -> list[PeerId]:
        """Twins in any order: all of a small registry, else a part around a random place."""
        if (members := self._members()) is not None:
            return random.sample(list(members), min(len(members), ROUND_MAX))
        try:
            twins = await self._registry.listed(0, ROUND_MAX)
            if len(twins) == ROUND_MAX:
                twins = await self._around_a_random_place(max(self._highest, twins[-1]))
        except RegistryUnavailable:
            return []
        others = [twin for twin in twins if twin != self._me]
        random.shuffle(others)
        return others

    async def _around_a_random_place(self, highest: PeerId) -> list[PeerId]:
        """A part of a large registry. How far its ids go is not known: look beyond the highest one seen."""
        after = random.randrange(2 * highest)  # noqa: S311 - not for a secret
        while not (twins := await self._registry.listed(after, ROUND_MAX)) and after:
            after //= 2
        self._highest = max([highest, *twins])
        return twins


async def _wait(neighbors: Collection[PeerId], most_s: float) -> None:
    """Wait for a neighbor."""
    for _ in range(round(most_s / 0.05)):
        if neighbors:
            return
        await asyncio.sleep(0.05)

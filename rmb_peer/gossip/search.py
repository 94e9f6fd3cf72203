"""Peer discovery: finds a gateway that is in a pub/sub topic, by sending join requests to twins from the registry.

In a small network the first attempt contacts every twin. In a large network the search finds popular topics quickly;
for other topics an application must specify a peer. Once there is a neighbor, the twins go to the topic's `Survey`.
"""

import asyncio
import random
import time
from collections.abc import Callable, Collection, Iterable

from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.gossip.core.survey import PEERS_MAX
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.concurrency.tasks import is_set_within

ROUND_MAX = 64
"""Maximum number of twins contacted in one attempt to find a member of a topic."""

GROUP = 8
"""Number of twins to which this gateway sends join requests at once while it looks for members of a topic.

It is small because every twin that accepts becomes a neighbor, and may displace another neighbor.
"""

ANSWER_S = 0.5
"""Seconds to wait for a response to one group of join requests before asking more twins.

This allows for several round trips.
"""

AGAIN_S_FIRST = 5.0
AGAIN_S_MAX = 600.0
"""First and maximum seconds between attempts to find a member of a topic in which we have no neighbor.

The values are estimates.
"""

KNOWN_S = 2.0
"""Seconds that a topic's bootstrap peers have to accept our join before other twins are asked.

The value is an estimate.
"""

_LISTED_MAX = 4 * PEERS_MAX
_RELIST_S_PER_TWIN = 6 * 3600.0
"""Seconds between listings of the registry, per listed twin. They can be rare, because a new twin finds us itself."""


class PeerSearch:
    """The search for members of one topic to connect to, by sending join requests to twins until one accepts.

    Attributes:
        is_looking: whether the first attempt is still in progress.
    """

    def __init__(
        self,
        registry: CachedRegistry,
        me: PeerId,
        ask: Callable[[tuple[PeerId, ...]], None],
        members: Callable[[], Iterable[PeerId] | None] = lambda: None,
        nobody: Callable[[], None] = lambda: None,
        survey: Callable[[tuple[PeerId, ...]], None] = lambda twins: None,
    ) -> None:
        """Create the search for other gateways that are in a topic; `run` starts it.

        Args:
            registry: lists the twins.
            me: this gateway's twin id.
            ask: sends the given twins a request to accept this gateway as a neighbor in the topic.
            members: returns the topic's member list, if any, which is then searched instead of the registry.
            nobody: called after each attempt in which none of the contacted twins accepted.
            survey: is given the possible members, to find those that the neighbors do not lead to.
        """
        self.is_looking = True
        self._registry = registry
        self._me = me
        self._ask = ask
        self._members = members
        self._on_none_found = nobody
        self._survey = survey
        self._surveyed: frozenset[PeerId] | None = None
        self._survey_at_s = 0.0
        self._survey_pauses = Backoff(AGAIN_S_FIRST, AGAIN_S_MAX, random.random)
        self._highest = me
        self._woken = asyncio.Event()

    def wake(self) -> None:
        """Search again at once if there is no neighbor, because the member list has changed or an outage has ended."""
        self._woken.set()

    async def run(self, neighbors: Collection[PeerId], *, asked: bool) -> None:
        """Look for members of the topic and ask them to become neighbors, whenever this gateway has none. Run until
        cancelled.

        Args:
            neighbors: the peers to which this gateway is connected in the topic; the caller keeps it up to date.
            asked: whether join requests were already sent to bootstrap peers, which then get `KNOWN_S` to accept first.
        """
        pauses = Backoff(AGAIN_S_FIRST, AGAIN_S_MAX, random.random)
        if asked:
            await _wait(neighbors, KNOWN_S)
        while True:
            self._woken.clear()
            if neighbors:
                pauses.reset()
            else:
                twins = await self._candidates()
                while twins and not neighbors:
                    self._ask(tuple(twins[:GROUP]))
                    del twins[:GROUP]
                    await _wait(neighbors, ANSWER_S)
                if not neighbors:
                    self._on_none_found()
            self.is_looking = False
            await self._renew_survey()
            if await is_set_within(self._woken, pauses.next_s()):
                pauses.reset()

    async def _renew_survey(self) -> None:
        """Pass on the possible members, if the member list has changed or a listing is due."""
        members = None if (listed := self._members()) is None else frozenset(listed)
        if members == self._surveyed and time.monotonic() < self._survey_at_s:
            return
        self._surveyed = members
        try:
            twins = await self._registered() if members is None else list(members)
            pause_s = _RELIST_S_PER_TWIN * max(1, len(twins))
        except RegistryUnavailable:
            twins = []
            pause_s = self._survey_pauses.next_s()
        self._survey_at_s = time.monotonic() + pause_s
        self._survey(tuple(random.sample(twins, min(len(twins), PEERS_MAX))))

    async def _registered(self) -> list[PeerId]:
        twins = page = await self._registry.listed(0, ROUND_MAX)
        while len(page) == ROUND_MAX and len(twins) < _LISTED_MAX:
            page = await self._registry.listed(page[-1], ROUND_MAX)
            twins = twins + page
        return twins

    async def _candidates(self) -> list[PeerId]:
        """Return up to `ROUND_MAX` twins to ask whether they are in the topic, in random order.

        They come from the topic's list of allowed members, if there is such a list. Otherwise they come from the
        registry, starting at a random id if it has too many twins.
        """
        if (members := self._members()) is not None:
            twins = list(members)
            return random.sample(twins, min(len(twins), ROUND_MAX))
        try:
            twins = await self._registry.listed(0, ROUND_MAX)
            if len(twins) == ROUND_MAX:
                twins = await self._random_page(max(self._highest, twins[-1]))
        except RegistryUnavailable:
            return []
        others = [twin for twin in twins if twin != self._me]
        random.shuffle(others)
        return others

    async def _random_page(self, highest: PeerId) -> list[PeerId]:
        """Return a page of twin ids from the registry, starting at a random id.

        The registry's last id is unknown, so the start is chosen below twice `highest`, the highest id seen so far.
        """
        after = random.randrange(2 * highest)  # noqa: S311 - not for a secret
        while not (twins := await self._registry.listed(after, ROUND_MAX)) and after:
            after //= 2
        self._highest = max([highest, *twins])
        return twins


async def _wait(neighbors: Collection[PeerId], most_s: float) -> None:
    """Wait for at most `most_s` seconds until another task adds a connected peer to the collection `neighbors`."""
    for _ in range(round(most_s / 0.05)):
        if neighbors:
            return
        await asyncio.sleep(0.05)

"""A queue for messages that wait for a registry lookup of their twin.

Each twin has its own FIFO lane, so a slow lookup neither reorders one twin's messages nor delays other twins. The
number and bytes of queued messages are bounded. Relays use it for destinations, gateways for receivers and senders.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Generic, TypeVar

from rmb_peer.protocol.shares import ShareOf, share_of
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import NotCached
from rmb_peer.registry.errors import RegistryUnavailable, TwinChanged
from rmb_peer.registry.lookup import TwinLookup

WAITING_ITEMS_MAX = 256
"""Maximum number of messages that may wait for registry lookups in one `LookupQueue`."""

WAITING_BYTES_MAX = 4 * 1024 * 1024
"""Maximum bytes of the messages in one lookup queue."""

LOOKUP_S_MAX = 10.0
"""Timeout of one registry lookup; shorter than the usual TTL of a request."""

RETRY_S = 1.0
"""Seconds before a failed registry lookup is retried."""

CROWD_ITEMS = 768
CROWD_BYTES = 24 * 1024 * 1024
"""The backlog from which a failing lookup is overdue at once: three quarters of the window of a gateway's link."""

Item = TypeVar("Item")
LookupResult = Twin | None | RegistryUnavailable


class LookupQueue(Generic[Item]):
    """A bounded queue that holds messages, in order per twin, until their twin's registry lookup completes."""

    def __init__(
        self,
        lookup: TwinLookup,
        release: Callable[[Item, LookupResult], None],
        spawn: Callable[[Coroutine[None, None, None]], object],
        *,
        lookup_s_max: float = LOOKUP_S_MAX,
        patience_s: float = 0.0,
        items_max: int = WAITING_ITEMS_MAX,
        bytes_max: int = WAITING_BYTES_MAX,
        share: ShareOf = share_of,
        overdue: Callable[[Item, RegistryUnavailable], bool] | None = None,
    ) -> None:
        """Create an empty queue.

        Args:
            lookup: the registry cache.
            release: called with each message and its lookup result, in order per twin. The result is the twin, `None`
                if there is no such twin, or the error if the lookup failed. Must not raise.
            spawn: runs a lookup in the background.
            lookup_s_max: the timeout of one lookup.
            patience_s: how long a failing lookup is retried before its messages are released with the error.
            items_max: the maximum number of queued messages.
            bytes_max: the maximum bytes of queued messages.
            share: identifies the sites of one partner, for which `submit` fills only half of the queue.
            overdue: gets the messages of a failing lookup, repeatedly, after `patience_s` or in a crowd. Those for
                which it returns true wait on, in at most half of the queue.
        """
        self._overdue = overdue
        self._failures: dict[int, RegistryUnavailable] = {}
        self._lookup = lookup
        self._release = release
        self._spawn = spawn
        self._lookup_s_max = lookup_s_max
        self._retry_for_s = patience_s
        self._items_max = items_max
        self._bytes_max = bytes_max
        self._share = share
        self._partners: dict[int, tuple[int, int]] = {}
        self._lanes: dict[int, list[tuple[Item, int, int]]] = {}
        self._items = 0
        self._bytes = 0
        self._has_capacity: asyncio.Event | None = None
        """The event that signals free capacity. Created lazily, since there are many queues and few ever fill up."""

    @property
    def waiting(self) -> int:
        """The number of messages that wait for a registry lookup, for all twins together."""
        return self._items

    def busy(self, twin_id: int) -> bool:
        """Return whether messages for this twin are queued, so that later ones must queue behind them."""
        return twin_id in self._lanes

    def known(self, twin_id: int) -> Twin | None:
        """Return a twin's cached record if a message for that twin can be handled at once, without queueing.

        Return `None` if no record is cached, or if earlier messages for the twin are still queued.
        """
        known = None if twin_id in self._lanes else self._lookup.peek(twin_id)
        return known if isinstance(known, Twin) else None

    def submit(self, twin_id: int, item: Item, size: int) -> None:
        """Pass a message to the `release` callback once its twin has been looked up. This call never waits.

        The message is released at once if the twin is cached and has no earlier messages waiting. Otherwise it is
        queued. If the queue is full, it is released with an error. Use this where backpressure is impossible.
        """
        if twin_id not in self._lanes:
            known = self._lookup.peek(twin_id)
            if not isinstance(known, NotCached):
                self._release(item, known)
                return
        items, size_bytes = self._partners.get(self._share(twin_id), (0, 0))
        if self.has_room and 2 * items < self._items_max and 2 * size_bytes < self._bytes_max:
            self.put(twin_id, item, size)
            if self._overdue is not None and twin_id in self._failures and self._is_crowded():
                self._overdue(item, self._failures[twin_id])
        else:
            self._release(item, RegistryUnavailable("too many messages wait for the registry of twins"))

    def put(self, twin_id: int, item: Item, size: int) -> None:
        """Queue the message `item` of `size` bytes until the registry lookup of `twin_id` completes.

        The lookup is started if it is not running yet. The queue's limits are not checked.
        """
        lane = self._lanes.get(twin_id)
        if lane is None:
            lane = self._lanes[twin_id] = []
            self._spawn(self._run(twin_id, lane))
        lane.append((item, size, share := self._share(twin_id)))
        self._count(share, 1, size)

    @property
    def has_room(self) -> bool:
        """Whether the queue is below its message and byte limits."""
        return self._items < self._items_max and self._bytes < self._bytes_max

    async def room(self) -> None:
        """Wait until the messages that await a registry lookup are below the limits on their number and bytes."""
        while not self.has_room:
            if self._has_capacity is None:
                self._has_capacity = asyncio.Event()
            self._has_capacity.clear()
            await self._has_capacity.wait()

    async def _run(self, twin_id: int, lane: list[tuple[Item, int, int]]) -> None:
        clock = asyncio.get_running_loop().time
        until_s = clock() + self._retry_for_s
        outcome = await self._look_up(twin_id)
        while isinstance(outcome, RegistryUnavailable) and not isinstance(outcome, TwinChanged):
            self._failures[twin_id] = outcome
            if (clock() >= until_s or self._is_crowded()) and not self._keep_overdue(lane, outcome):
                break
            await asyncio.sleep(RETRY_S)
            outcome = await self._look_up(twin_id)
        del self._lanes[twin_id]
        self._failures.pop(twin_id, None)
        for item, size, share in lane:
            self._release(item, outcome)
            self._count(share, -1, -size)

    def _is_crowded(self) -> bool:
        return self._overdue is not None and (self._items > CROWD_ITEMS or self._bytes > CROWD_BYTES)

    def _keep_overdue(self, lane: list[tuple[Item, int, int]], error: RegistryUnavailable) -> bool:
        """Release the messages that wait no longer, and return whether the lookup goes on."""
        if self._overdue is None:
            return False
        waiting = lane.copy()
        lane.clear()
        for item, size, share in waiting:
            if 2 * self._items <= self._items_max and 2 * self._bytes <= self._bytes_max and self._overdue(item, error):
                lane.append((item, size, share))
            else:
                self._release(item, error)
                self._count(share, -1, -size)
        return bool(lane)

    async def _look_up(self, twin_id: int) -> LookupResult:
        try:
            async with asyncio.timeout(self._lookup_s_max):
                return await self._lookup.get(twin_id)
        except RegistryUnavailable as error:
            return error
        except TimeoutError:
            return RegistryUnavailable(f"the registry did not answer within {self._lookup_s_max:g} seconds")

    def _count(self, share: int, items: int, size: int) -> None:
        if share < 0:
            old_items, old_bytes = self._partners.get(share, (0, 0))
            self._partners[share] = old_items + items, old_bytes + size
        self._items += items
        self._bytes += size
        if self._has_capacity is not None and self.has_room:
            self._has_capacity.set()

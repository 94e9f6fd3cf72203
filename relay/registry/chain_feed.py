"""Updates the relay's cache of twin records and its metrics when twins change on the tfchain blockchain."""

import asyncio
from collections.abc import Callable

from relay.monitoring.metrics import ListenerStage, Metrics
from rmb_peer.registry.cached import NOT_CACHED, CachedRegistry
from rmb_peer.registry.tfchain.block_events import TwinEvent
from rmb_peer.registry.tfchain.reading import READ_KEYS_MAX

REREAD_PAUSE_S = 2.0
"""Seconds between queries for the expired records of connected twins."""


async def reread_connected(cached: CachedRegistry, connected: Callable[[], list[int]]) -> None:
    """Read the records of connected twins again when they expire, until cancelled.

    Routing does not look them up, so a transfer whose event was missed would otherwise leave its sessions open.
    """
    due: list[int] = []
    while True:
        await asyncio.sleep(REREAD_PAUSE_S)
        due = due or [twin_id for twin_id in connected() if cached.peek(twin_id) is NOT_CACHED]
        await asyncio.gather(*map(cached.get, due[:READ_KEYS_MAX]), return_exceptions=True)  # failed ones stay expired
        del due[:READ_KEYS_MAX]


class ChainFeed:
    """Listener that updates the relay's cache of twin records and its metrics with the events of tfchain, the
    blockchain that serves as registry.

    `rmb_peer.registry.tfchain.follower` reads the chain's blocks and calls this listener.
    """

    def __init__(self, cached: CachedRegistry, metrics: Metrics, is_behind: Callable[[], bool] = lambda: False) -> None:
        self._is_behind = is_behind
        self._cached = cached
        self._metrics = metrics

    def twin_changed(self, news: TwinEvent) -> None:
        """Cache the record from a twin's creation or update event, and increment the event metric."""
        if news.kind == "stored":
            self._metrics.chain_stored += 1
        else:
            self._metrics.chain_updated += 1
        if self._is_behind():  # a node that syncs again repeats old events
            self._cached.expire([news.twin.id])
        else:
            self._cached.invalidate(news.twin)

    def twins_doubtful(self, twins: frozenset[int]) -> None:
        """Expire the cached records of the given twins, so that they are fetched again before use."""
        self._cached.expire(twins)

    def all_doubtful(self) -> None:
        """Mark all cached twin records as expired, so that they are fetched again before use."""
        self._metrics.cache_flushes += 1
        self._cached.expire_all()

    def block_done(self, number: int) -> None:
        """Record the number of the latest processed block in the metrics."""
        self._metrics.chain_block = number

    def failed(self, stage: ListenerStage) -> None:
        """Increment the error metric for `stage`, the step at which processing a tfchain block failed."""
        self._metrics.chain_errors[stage] += 1

    def reconnecting(self, now: bool) -> None:
        """Record in the metrics whether the relay is reconnecting to tfchain.

        `now` is true if the connection is down. Each such call counts as one reconnection attempt.
        """
        self._metrics.chain_reconnecting = now
        self._metrics.chain_reconnects += now

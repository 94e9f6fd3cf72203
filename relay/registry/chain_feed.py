"""Applies twin changes on tfchain to the relay's cache and metrics."""

from relay.monitoring.metrics import ListenerStage, Metrics
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.tfchain.block_events import TwinEvent


class ChainFeed:
    """Listener for `rmb_peer.registry.tfchain.follower` that updates the relay's twin cache and metrics."""

    def __init__(self, cached: CachedRegistry, metrics: Metrics) -> None:
        self._cached = cached
        self._metrics = metrics

    def twin_changed(self, news: TwinEvent) -> None:
        """Count a twin event and update the cache with its record, without querying the chain."""
        if news.kind == "stored":
            self._metrics.chain_stored += 1
        else:
            self._metrics.chain_updated += 1
        self._cached.invalidate(news.twin)

    def twins_doubtful(self, twins: frozenset[int]) -> None:
        """Expire the cached records of the given twins, so that they are fetched again before use."""
        self._cached.expire(twins)

    def all_doubtful(self) -> None:
        """Expire all cached twin records."""
        self._metrics.cache_flushes += 1
        self._cached.expire_all()

    def block_done(self, number: int) -> None:
        """Record the number of the latest processed block in the metrics."""
        self._metrics.chain_block = number

    def failed(self, stage: ListenerStage) -> None:
        """Count a block whose events could not be processed."""
        self._metrics.chain_errors[stage] += 1

    def reconnecting(self, now: bool) -> None:
        """Record whether the chain connection is down, and count reconnection attempts."""
        self._metrics.chain_reconnecting = now
        self._metrics.chain_reconnects += now

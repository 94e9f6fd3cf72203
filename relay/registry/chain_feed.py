"""Updates the relay's cache of twin records and its metrics when twins change on the tfchain blockchain."""

from relay.monitoring.metrics import ListenerStage, Metrics
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.tfchain.block_events import TwinEvent


class ChainFeed:
    """Listener that updates the relay's cache of twin records and its metrics with the events of tfchain, the
    blockchain that serves as registry.

    `rmb_peer.registry.tfchain.follower` reads the chain's blocks and calls this listener.
    """

    def __init__(self, cached: CachedRegistry, metrics: Metrics) -> None:
        self._cached = cached
        self._metrics = metrics

    def twin_changed(self, news: TwinEvent) -> None:
        """Cache the record from a twin's creation or update event, and increment the event metric."""
        if news.kind == "stored":
            self._metrics.chain_stored += 1
        else:
            self._metrics.chain_updated += 1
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

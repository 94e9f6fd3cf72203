"""Lets a subscription continue after a removed one that gave its work queue the same jobs under other subjects."""

from collections.abc import Collection

from rmb_peer.bridges.configuration.subscription import Subscription
from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.core.succession import Scope
from rmb_peer.bridges.messages.filter_migration import Sample
from rmb_peer.bridges.messages.stream_record import StreamRecord, _Entry
from rmb_peer.bridges.messages.target_rules import shared_queue
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.state.positions import Positions


class TargetRecord(StreamRecord):
    """A stream's record in which such a subscription counts as a predecessor."""

    def __init__(
        self, positions: Positions, subscription: Subscription, stream: str, connection: NatsConnection
    ) -> None:
        super().__init__(positions, subscription, stream)
        self._connection = connection
        self._same_queue: list[Scope] = []

    async def load(self, targets: Collection[str], sample: Sample | None) -> Progress:
        """Return the subscription's saved progress, or the one that it inherits from its predecessors."""
        self._same_queue = []
        removed = [entry.scope for entry in await self._entries() if self._is_former_copy(entry)]
        self._same_queue = [one for one in removed if await shared_queue(self._connection, self._own.scope, one)]
        return await super().load(targets, sample)

    def _is_related(self, entry: _Entry) -> bool:
        return entry.scope in self._same_queue or super()._is_related(entry)

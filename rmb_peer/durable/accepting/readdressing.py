"""Keeps durable messages for a site name from the name's former holder, in a named network.

They wait in the queue of the twin that had the name at their acceptance. When that twin loses it, those that were never
sent move to the name's own queue. The others stay, because only that twin can tell whether it has them.
"""

import asyncio
import logging
import math
from collections.abc import Collection, Iterable

from rmb_peer.durable.changes import Change, ChangeWriter
from rmb_peer.durable.lanes import site_of
from rmb_peer.durable.queues import DurableQueue, Stopped
from rmb_peer.durable.quota import Quota
from rmb_peer.protocol.pb.durable_pb2 import Record
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.network_view import NetworkView
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.logs import event, get_logger

_ANY_ACCOUNT = Record(account=b"").SerializeToString()
_LOG = get_logger("durable")


class Readdressing:
    """Moves waiting messages when a name has changed its holder."""

    def __init__(
        self,
        queue: DurableQueue,
        quota: Quota,
        writer: ChangeWriter,
        names: SiteNames,
        view: NetworkView,
        accepting: asyncio.Lock,
    ) -> None:
        """`accepting` is held from the choice of a new message's queue until it is in that queue."""
        self.names = names
        self._queue = queue
        self._quota = quota
        self._writer = writer
        self._view = view
        self._accepting = accepting
        self._settled: dict[str, tuple[int, set[int]]] = {}
        self._confirming = asyncio.Lock()
        self._confirmed = -1

    def version(self) -> tuple[int, int]:
        """Return a value that changes whenever the result of `prepare` may be out of date."""
        return self._view.returns, self.names.changes.count

    async def settle(self, names: Iterable[str]) -> bool:
        """Move the messages for these names, which new ones must not overtake; return whether a name has changed.

        The caller holds `accepting`.
        """
        has_changed = False
        for name in names:
            former = self._former_holders(name)
            count = self.names.changes.count
            if former and self._settled.get(name) != (count, former):
                await self._move(name, former)
                self._settled[name] = (count, former)
                has_changed = True
        return has_changed

    async def prepare(self, destination: str) -> None:
        """Check the names of a twin id or name before a transfer, and move the messages that it must not get.

        Raises:
            RegistryUnavailable: no relay has confirmed the directory since this site was offline, or the name awaits
                a new holder.
        """
        twin = int(destination) if destination.isdecimal() else 0
        names = tuple(self.names.changes.names_of.get(twin, ())) if twin else (destination,)
        if names:
            await self._confirm_directory()
        await asyncio.gather(*map(self.names.resolve, names), return_exceptions=True)  # `current_id` has the result
        for name in names:
            if twin in self._former_holders(name):
                async with self._accepting:
                    await self._move(name, self._former_holders(name))
        is_vacant = not twin and self.names.changes.awaits_successor(self.names.peek_id(destination))
        if is_vacant and self.names.current_id(destination) is None:
            raise RegistryUnavailable(f"{destination} was removed, and no other site has its name yet")

    async def _confirm_directory(self) -> None:
        async with self._confirming:
            if self._confirmed != (returns := self._view.returns) and self._view.source is not None:
                await self._view.source.catch_up()
                self.names.expire_names()  # a cached name may have a new holder
                self._confirmed = returns

    def _former_holders(self, name: str) -> set[int]:
        if self.names.pinned_id(name) is None:
            return set()
        return set(self.names.holders(name)) - {self.names.current_id(name)}

    async def _move(self, name: str, twins: Collection[int]) -> None:
        moved = 0
        sites = set(map(str, twins))
        for queue in await self._queue.destinations():
            if site_of(queue) in sites:
                async for ids in self._queue.unsent(queue):
                    while ids:
                        found, ids = await self._queue.stop(ids, math.inf)
                        if found := [one for one in found if one.record.destination == name]:
                            await self._append(name, found)
                            moved += len(found)
        if moved:
            event(_LOG, logging.INFO, "durable messages wait for the new holder of a name", site=name, count=moved)

    async def _append(self, name: str, messages: Iterable[Stopped]) -> None:
        async with self._queue.appending() as new_id:
            allowance = await self._quota.allowance([name])
            changes = []
            for old, record, *_ in messages:
                changes.append(change := Change(old.uid, "is_unsent", str(old)))
                new = new_id(old.uid, change.open_lane(allowance, name, record.ordering_key))
                change.do("move", str(old), str(new._replace(accepted_s=old.accepted_s)), _ANY_ACCOUNT)
            await self._writer.apply(changes)

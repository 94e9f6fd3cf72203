"""The janitor on a cluster: one `Janitor` for each shard, so that a shard that hangs delays only its own mailboxes.

Each shard holds its own lease and its own storage total. Every process adds its changes to that total once a second,
and reads it back. A sweep only corrects it.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from relay.mailboxes.base import Limit, StorageUsage
from relay.mailboxes.expiry import ExpiryFilter
from relay.mailboxes.janitor import Janitor
from relay.mailboxes.upkeep import Upkeep
from relay.mailboxes.usage_changes import UsageChanges
from relay.store.client import STORE_ERRORS, Store, topology_of, unless_shard_hangs
from relay.store.keys import STORED, shard_stored_key
from relay.store.lease import Lease
from rmb_peer.protocol.address import Address
from rmb_peer.runtime.concurrency.tasks import TaskGroup, end_tasks
from rmb_peer.store.slots import Node, slot_of
from rmb_peer.store.topology import Topology

TOTALS_S = 1.0
"""Seconds between two updates of a shard's storage total by one process."""

SHARDS_S = 5.0
"""Seconds between two checks for new and removed shards."""

_NAMES_MAX = 300_000  # enough to find a name for every slot
_ADD = "return {redis.call('HINCRBY', KEYS[1], 'n', ARGV[1]), redis.call('HINCRBY', KEYS[1], 'b', ARGV[2])}"


def shard_names(topology: Topology, primaries: tuple[Node, ...]) -> set[str]:
    """Return a name for each shard that lies in one of its slots. All processes choose the same names."""
    names: dict[Node | None, str] = {}
    for number in range(_NAMES_MAX):
        name = f"mailboxes-{number}"
        if (owner := topology.owner(slot_of(name))) in primaries:
            names.setdefault(owner, name)
            if len(names) == len(primaries):
                break
    return set(names.values())


def correction(before: int, counted: int, after: int) -> int:
    """Return what to add to a total that went from `before` to `after` while a sweep counted `counted`.

    The sweep may have seen all of that change, or none of it. A total within that range is left as it is.
    """
    least, most = sorted((counted, counted + after - before))
    return min(max(after, least), most) - after


class ShardUpkeep(Upkeep):
    """Maintenance of the mailboxes and the storage total of one shard."""

    def __init__(self, client: Store, topology: Topology, name: str, changes: UsageChanges) -> None:
        """Use the shard that has the slot of `name`."""
        super().__init__(client)
        self._topology = topology
        self._slot = slot_of(name)
        self._key = shard_stored_key(name)
        self._changes = changes

    async def sums(self) -> StorageUsage:
        """Add this process's latest changes to the shard's total, and return the total."""
        change = self._changes.take(self._slot)
        if change != StorageUsage():
            return await self._add(change.count, change.bytes)
        count, size = await self._client.hmget(self._key, "n", "b")
        return StorageUsage(int(count or 0), int(size or 0))

    async def correct_sums(self, believed: StorageUsage, counted: StorageUsage) -> bool:
        """Correct the shard's total, which was `believed` before the sweep; return whether it was wrong."""
        await asyncio.sleep(2 * TOTALS_S)  # until every process has added the changes that the sweep has seen
        now = await self.sums()
        count = correction(believed.count, counted.count, now.count)
        size = correction(believed.bytes, counted.bytes, now.bytes)
        if count or size:
            await self._add(count, size)
        return bool(count or size)

    async def _add(self, count: int, size: int) -> StorageUsage:
        return StorageUsage(*await self._client.eval(_ADD, 1, self._key, count, size))

    async def _keys_by_step(self) -> AsyncIterator[list[bytes]]:
        async for keys in self._keys_of_shard(await self._topology.primary_of(self._slot)):
            yield keys


@dataclass(slots=True)
class _Shard:
    janitor: Janitor
    lease: Lease
    task: "asyncio.Task[None]"


class ClusterJanitor:
    """Runs a `Janitor` for each shard of a cluster, and reports the sum of their totals. Run `run` as a task."""

    def __init__(
        self,
        client: Store,
        changes: UsageChanges,
        sieve: ExpiryFilter,
        on_sums: Callable[[StorageUsage], None],
        now_s: Callable[[], float],
        on_twin: Callable[[int], None],
    ) -> None:
        """Prepare the janitors; `changes` counts the writes of this process. See `Janitor` for the other arguments."""
        topology = topology_of(client)
        assert topology is not None
        self._client: Any = client
        self._topology = topology
        self._changes = changes
        self._on_sums = on_sums
        self._new_janitor = partial(Janitor, sieve=sieve, now_s=now_s, on_twin=on_twin, sums_s=TOTALS_S)
        self._shards: dict[str, _Shard] = {}
        self._totals: dict[str, StorageUsage] = {}
        self._published: StorageUsage | None = None

    async def run(self) -> None:
        """Follow the shards of the cluster until cancelled."""
        async with TaskGroup() as tasks:
            while True:
                with suppress(*STORE_ERRORS):  # `Topology` reports an unavailable shard
                    await self._follow(tasks, shard_names(self._topology, await self._topology.primaries()))
                    await self._publish()
                await asyncio.sleep(SHARDS_S)

    def read_soon(self, owner: Address, limit: Limit) -> None:
        """Pass a full mailbox to the janitor of its shard; see `Janitor.read_soon`."""
        primary = self._topology.owner(slot_of(str(owner.twin)))
        for name, shard in self._shards.items():
            if self._topology.owner(slot_of(name)) == primary:
                shard.janitor.read_soon(owner, limit)
                return

    async def _follow(self, tasks: asyncio.TaskGroup, names: set[str]) -> None:
        for name in self._shards.keys() - names:
            await end_tasks([self._shards.pop(name).task])
            self._totals.pop(name, None)
        for name in names - self._shards.keys():
            lease = Lease(self._client, name)
            upkeep = ShardUpkeep(self._client, self._topology, name, self._changes)
            janitor = self._new_janitor(upkeep, lease=lease, on_sums=partial(self._set_total, name))
            self._shards[name] = _Shard(janitor, lease, tasks.create_task(janitor.run()))

    def _set_total(self, name: str, total: StorageUsage) -> None:
        self._totals[name] = total
        self._on_sums(self._total())

    def _total(self) -> StorageUsage:
        """Return the sum over all shards, with the last known total of one that is unavailable."""
        totals = self._totals.values()
        return StorageUsage(sum(max(0, usage.count) for usage in totals), sum(max(0, usage.bytes) for usage in totals))

    async def _publish(self) -> None:
        """Copy the sum to `STORED`, where a single server expects it after a migration. One process does so."""
        total = self._total()
        complete = self._shards and self._totals.keys() == self._shards.keys()
        if complete and self._shards[min(self._shards)].lease.held and total != self._published:
            write = partial(self._client.hset, STORED, mapping={"n": total.count, "b": total.bytes})
            await unless_shard_hangs(self._client, STORED, write)
            self._published = total


def janitor_for(
    client: Store,
    changes: UsageChanges | None,
    sieve: ExpiryFilter,
    on_sums: Callable[[StorageUsage], None],
    now_s: Callable[[], float],
    on_twin: Callable[[int], None],
) -> Janitor | ClusterJanitor:
    """Return the janitor for a single server, or for a cluster if there are `changes`."""
    if changes is None:
        return Janitor(Upkeep(client), sieve, Lease(client, "mailboxes"), on_sums, now_s, on_twin=on_twin)
    return ClusterJanitor(client, changes, sieve, on_sums, now_s, on_twin)

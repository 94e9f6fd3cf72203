"""Counts what one process adds to and removes from the mailboxes on each shard of a cluster.

A script on a cluster cannot update a total in another slot. It returns its change instead, and `cluster_janitor` adds
the changes to each shard's total once a second.
"""

from collections.abc import Sequence
from typing import Any

from relay.mailboxes.base import StorageUsage
from relay.mailboxes.scripts import WITH_CHANGE
from relay.store.script_calls import ScriptCalls
from rmb_peer.store.script import KeyedScript
from rmb_peer.store.slots import Node, slot_of
from rmb_peer.store.topology import Topology


class UsageChanges(ScriptCalls):
    """Runs the scripts of `WITH_CHANGE`, and sums their changes by shard. A call that fails is not counted."""

    def __init__(self, calls: ScriptCalls, topology: Topology) -> None:
        self._calls = calls
        self._topology = topology
        self._changes: dict[Node | None, tuple[int, int]] = {}

    async def run(
        self, script: KeyedScript, keys: Sequence[str], arguments: Sequence[str | bytes | int], *, large: bool = False
    ) -> Any:
        reply, count, size = await self._calls.run(WITH_CHANGE[script], keys, arguments, large=large)
        shard = self._topology.owner(slot_of(keys[0]))
        earlier_count, earlier_size = self._changes.get(shard, (0, 0))
        self._changes[shard] = earlier_count + count, earlier_size + size
        return reply

    def take(self, slot: int) -> StorageUsage:
        """Return the change since the last call for the shard that has `slot`. It may be negative."""
        return StorageUsage(*self._changes.pop(self._topology.owner(slot), (0, 0)))

    async def close(self) -> None:
        await self._calls.close()

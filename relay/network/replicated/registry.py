"""The registry and the directory of a px-shared network, as relay processes and commands use them."""

import os
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from relay.directory.history.records import KEPT
from relay.directory.identity import NetworkIdentity
from relay.directory.store import DirectoryStore, Merged, Position
from relay.network.replicated import entries as network_entries
from relay.network.replicated.entries import MERGED_MAX, Found, Merge, NetworkEntry, NewName
from relay.network.replicated.replica import agreed_network
from relay.registry.changes import Changes
from relay.registry.exclusions import ExclusionStore
from relay.registry.replicated.registry import ReplicatedRegistry
from relay.registry.store import RegistryStore
from relay.settings.config import TWINS_MAX
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.directory.entry import Entry, Place
from rmb_peer.protocol.directory.facts import SITES
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable


class _ReplicaExclusions(ExclusionStore):
    async def drop_name(self, twin_id: int, name: str) -> None:
        """Do nothing: the log orders a signed name and a renaming, so no outdated name is stored."""


class NetworkRegistry(ReplicatedRegistry):
    """A replicated registry that has names and exclusions, because its members share a directory."""

    _STANDALONE = True

    def __init__(self, redis: Store, socket: Path, *, twins_max: int = TWINS_MAX) -> None:
        """Create the registry; `socket` is the Unix socket of the relay's px member."""
        super().__init__(redis, socket, twins_max=twins_max)
        self.exclusions = _ReplicaExclusions(redis, self._clock, self.stir, published=True)

    async def commit(self, entry: NetworkEntry) -> Any:
        """Commit an entry to the px log, and return the result of applying it."""
        outcome = await self._commit_data(network_entries.encode(entry))
        self.stir()
        return outcome

    async def agree_on(self, network: NetworkIdentity) -> NetworkIdentity:
        """Create `network` unless the cluster has one, and return the cluster's."""
        await self.catch_up()
        if await agreed_network(self._redis) is None:
            await self.commit(Found(network))
        if (agreed := await agreed_network(self._redis)) is None:
            raise RegistryUnavailable("the replica is being rebuilt")
        return agreed

    async def store_name(self, signed: SignedName, twin: Twin) -> None:
        if (await self.signed_names([twin.id])).get(twin.id) != signed:  # gateways repeat it at each start
            await self.commit(NewName(signed, self._clock()))

    async def id_of_name(self, name: str) -> int | None:
        return await self._read(partial(super().id_of_name, name), lambda found: found is None)

    async def changes(self, after: int | None, limit: int, *, excluded: bool = False) -> Changes:
        read = partial(RegistryStore.changes, self, after, limit, excluded=excluded)
        return await self._read(read, lambda found: found.restored)

    def directory(self, on_change: Callable[[], None] = lambda: None) -> "SharedDirectory":
        """Return the directory; `on_change` is called after that object has added entries."""
        return SharedDirectory(self._redis, self, on_change)


class SharedDirectory(DirectoryStore):
    """Reads the replica and writes through the log. It reports a site as unknown only after it has caught up."""

    def __init__(self, redis: Store, registry: NetworkRegistry, on_change: Callable[[], None]) -> None:
        super().__init__(redis, on_change)
        self._registry = registry

    async def merge(self, entries: Sequence[Entry], *, seen: Position | None = None) -> list[Merged] | None:
        changes = [one for one in entries if one.place.channel not in KEPT]
        if 0 < len(changes) <= MERGED_MAX < len(entries):  # the history does not fit into the same log entry
            if merged := await self.merge(changes, seen=seen):
                await self.merge([one for one in entries if one.place.channel in KEPT])
            return merged
        if len(entries) > MERGED_MAX:
            raise RegistryRefused(f"a px-shared network changes at most {MERGED_MAX} sites at once: give fewer")
        if seen is None:
            await self._registry.catch_up()
            if not (entries := await self.not_held(entries)):
                return []
        if (added := await self._registry.commit(Merge(tuple(entries), seen.merges if seen else None))) is None:
            return None
        self._on_change()
        return [Merged(Entry.from_json(new), old and Entry.from_json(old)) for new, old in added]

    async def position(self) -> Position:
        """Return the position after catching up, so that a change is planned from the current directory."""
        await self._registry.catch_up()
        return await super().position()

    async def get(self, places: Iterable[Place | str]) -> list[Entry]:
        found = await super().get(wanted := list(places))
        sites = {place for place in wanted if isinstance(place, Place) and place.channel == SITES}
        if sites.difference(entry.place for entry in found):
            await self._registry.catch_up()
            return await super().get(wanted)
        return found

    async def holder(self, name: str) -> int | None:
        if (found := await super().holder(name)) is None:
            await self._registry.catch_up()
            return await super().holder(name)
        return found


async def directory_for_commands(redis: Any) -> SharedDirectory:
    """Return the directory of the relay that uses this Redis. Its px member must run on this machine."""
    socket = await answer_of(redis.hget(keys.AGREED_POSITION, "socket"))
    return NetworkRegistry(redis, Path(os.fsdecode(socket or b""))).directory()

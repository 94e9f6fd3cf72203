"""The replica of a shared registry that belongs to a named network: it also holds the directory and the network's key.

Until the network is created, entries have the same effect as in a registry without one. So a log can be adopted.
"""

import asyncio
import time
from typing import Any

import orjson

from relay.directory.identity import NetworkIdentity, read_network
from relay.directory.store import MERGE_SCRIPT, DirectoryStore, Position
from relay.network.replicated import entries as network_entries
from relay.network.replicated.entries import Found, Merge, NewName
from relay.registry.errors import IdNotYours, NameConflict, TwinDeleted
from relay.registry.replicated import entries
from relay.registry.replicated.follower import CannotFollow
from relay.registry.replicated.replica import DATA_KEYS, EARLIER, Commit, RegistryReplica, pages
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.directory.entry import BEFORE_ALL, Entry
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.registry.errors import RegistryRefused

EXCLUSION_KEYS = (keys.DELETED_KEYS, keys.EXCLUSIONS, keys.EXCLUDED_IDS, keys.EXCLUSION_CHANGES)
"""The keys that are replicated only in a network. Without one, they may hold what a standalone registry has left."""

_DIRECTORY_KEYS = tuple(sorted(key for name, key in vars(keys).items() if name.startswith("DIRECTORY_")))
_FOUND_FIELD = "found"


async def agreed_network(redis: Any) -> NetworkIdentity | None:
    """Return the network that the replica in this Redis belongs to; `None` if it has not been created."""
    stored = await answer_of(redis.hget(keys.DIRECTORY_STATE, _FOUND_FIELD))
    return found.network if stored and isinstance(found := network_entries.decode(stored), Found) else None


class NetworkReplica(RegistryReplica):
    """Applies the log of a network's registry. The directory then decides which twins exist."""

    data_keys = (*DATA_KEYS, *EXCLUSION_KEYS, *_DIRECTORY_KEYS)
    _STANDALONE = True  # it applies deletions as a standalone registry does

    def __init__(self, redis: Store, cluster: str) -> None:
        super().__init__(redis, cluster)
        self._directory = DirectoryStore(redis, merge_script=self._script(MERGE_SCRIPT))
        self._found = self._script(f"redis.call('HSETNX', KEYS[1], '{_FOUND_FIELD}', ARGV[1])")

    async def _apply_data(self, data: bytes) -> object:
        entry = network_entries.decode(data) or entries.decode(data)
        network = await agreed_network(self._redis)
        if isinstance(entry, Found):
            return await answer_of(self._found(keys=[keys.DIRECTORY_STATE], args=[network_entries.encode(entry)]))
        if network is None or entry is None or isinstance(entry, entries.NewPrekey):
            return await super()._apply_data(data)
        self.exclusions.network = network.name
        match entry:
            case Merge():
                return await self._merge(entry, network)
            case NewName(signed, now_s):
                self._now_s = now_s
                await self._store_name(signed)
                return None
            case entries.Update(record):
                part = await self._directory.about_site(twin_id := record.twin.id)
                if twin_id in part.removed:
                    raise TwinDeleted(twin_id, network=network.name)
                if (site := part.site(twin_id)) is None:
                    raise IdNotYours(f"the directory of {network.name} has no site {twin_id}")
                return await self.store(record, joined_as=site.account)
        raise RegistryRefused(f"only an invitation gives an id in the network {network.name}")

    async def _merge(self, merge: Merge, network: NetworkIdentity) -> list[list[object]] | None:
        await asyncio.to_thread(_verify, merge.entries, network.key)
        seen = None if merge.merges is None else Position(merge.merges, BEFORE_ALL)
        if (added := await self._directory.merge(merge.entries, seen=seen)) is None:
            return None
        return [[entry.to_json(), replaced and replaced.to_json()] for entry, replaced in added]

    async def _store_name(self, signed: SignedName) -> None:
        twin = await self.check_name(signed)
        if await self._directory.holder(signed.name) != twin.id:
            raise NameConflict(f"the directory does not give the name {signed.name} to site {twin.id}")
        await self.store_name(signed, twin)

    async def resubmit_directory(self, commit: Commit) -> None:
        if (own := await read_network(self._redis)) is not None:
            if await agreed_network(self._redis) is None:
                await commit([network_entries.encode(Found(own))])
            if await agreed_network(self._redis) != own:
                raise CannotFollow(f"this Redis belongs to {own.name}, and the cluster to a network with another key")
        async for page in pages(self._redis.hscan, keys.DIRECTORY_ENTRIES + EARLIER):
            earlier = [Entry.from_json(orjson.loads(stored.split(b" ", 2)[2])) for _, stored in page]
            if lacking := await self._directory.not_held(earlier):
                await commit([network_entries.encode(Merge(tuple(lacking), None))])

    async def resubmit_names(self, commit: Commit) -> None:
        async for page in pages(self._redis.hscan, keys.REGISTRY_NAMES + EARLIER):
            signed = [SignedName.from_json(orjson.loads(value)) for field, value in page if field.isdigit()]
            held = await self.signed_names([one.twin_id for one in signed])
            await commit(
                [network_entries.encode(NewName(one, time.time())) for one in signed if one.twin_id not in held]
            )


def _verify(listed: tuple[Entry, ...], key: bytes) -> None:
    for entry in listed:
        entry.verify(key)

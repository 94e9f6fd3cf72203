"""An in-memory registry, for tests and single-process experiments."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from dataclasses import replace

from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.signatures import Signer
from rmb_peer.protocol.site_names import check_site_name
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import RegistryRefused


class _Watcher:
    """The changed twin records that one caller of `watch` has not received yet.

    Only each twin's latest record is kept, so their number is bounded.
    """

    def __init__(self) -> None:
        self.pending: dict[int, Twin] = {}
        self.woken = asyncio.Event()


class MemoryRegistry(Registry):
    """An in-memory registry. Ids are allocated from 1, or above those of the initial twins."""

    def __init__(self, twins: Iterable[Twin] = (), *, twins_max: int = 1_000_000) -> None:
        self._twins = {twin.id: twin for twin in twins}
        self._ids = {twin.account: twin.id for twin in self._twins.values()}
        self._names: dict[int, str] = {}
        self._twins_max = twins_max
        self._watchers: set[_Watcher] = set()
        assert len(self._ids) == len(self._twins), "two twins with one account"

    async def get(self, twin_id: int) -> Twin | None:
        return self._twins.get(twin_id)

    async def get_by_account(self, account: bytes) -> Twin | None:
        twin_id = self._ids.get(account)
        return None if twin_id is None else self._twins[twin_id]

    async def put(self, signer: Signer, relays: frozenset[str], public_key: bytes | None) -> Twin:
        old = await self.get_by_account(signer.account)
        if old is None:
            twin_id = max(self._twins, default=0) + 1
            if len(self._twins) >= self._twins_max or twin_id > TWIN_ID_MAX:
                raise RegistryRefused(f"this registry is full ({self._twins_max} twins)")
            twin = Twin(twin_id, signer.account, relays, public_key, version=1)
        else:
            if (old.relays, old.public_key) == (relays, public_key):
                return old
            twin = replace(old, relays=relays, public_key=public_key, version=old.version + 1)
        self._twins[twin.id] = twin
        self._ids[twin.account] = twin.id
        for watcher in self._watchers:
            watcher.pending[twin.id] = twin
            watcher.woken.set()
        return twin

    async def put_name(self, signer: Signer, name: str) -> None:
        twin = await self.get_by_account(signer.account)
        holder = await self.get_by_name(check_site_name(name))
        if twin is None:
            raise RegistryRefused("register the twin before its name")
        if holder not in (None, twin):
            raise RegistryRefused(f"the name {name} is taken: choose another")
        self._names[twin.id] = name

    async def get_by_name(self, name: str) -> Twin | None:
        return next((self._twins[twin_id] for twin_id, held in self._names.items() if held == name), None)

    async def name_of(self, twin_id: int) -> str | None:
        return self._names.get(twin_id)

    async def watch(self) -> AsyncIterator[Twin]:
        watcher = _Watcher()
        self._watchers.add(watcher)
        try:
            while True:
                await watcher.woken.wait()
                watcher.woken.clear()
                while watcher.pending:
                    yield watcher.pending.pop(next(iter(watcher.pending)))
        finally:
            self._watchers.discard(watcher)

    async def listed(self, after: int, limit: int) -> list[int]:
        return sorted(twin_id for twin_id in self._twins if twin_id > after)[:limit]

    async def close(self) -> None:
        """Do nothing: there are no connections."""

"""Cached twin records beside the pins, so that a bridge, which may have no Redis, can start during an outage."""

import logging
from typing import Any

from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import ENTRIES_MAX, STALE_S
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.persistent_cache import PersistentTwinCache, decode_twin, encode_twin
from rmb_peer.registry.pin_tables import PinTable, storage
from rmb_peer.runtime.logs import event, get_logger

_ANY_REGISTRY = ""  # the table belongs to one registry
_LOG = get_logger("registry")


class StoredRecords:
    """One registry's records, by twin id and by signing key. A failure of the storage is logged.

    Attributes:
        by_id: the persistent cache for a `CachedRegistry`.
    """

    def __init__(self, table: PinTable, keep_s: float = STALE_S) -> None:
        self._table = table
        self.by_id = PersistentTwinCache(self._call, str, _ANY_REGISTRY, keep_s=keep_s)

    async def of_key(self, key: bytes) -> Twin | None:
        """Return the record that `keep` stored for a signing key, whatever its age."""
        try:
            async with storage("the cached records"):
                return decode_twin((await self._table.get([key.hex()]))[0], _ANY_REGISTRY)
        except RegistryUnavailable as error:
            event(_LOG, logging.WARNING, "cannot read a cached twin record", reason=error.detail)
            return None

    async def keep(self, key: bytes, twin: Twin | None) -> None:
        """Store the registry's response to a lookup by a signing key. Only keys from the settings may be passed."""
        try:
            async with storage("the cached records"):
                if twin is None:
                    await self._table.delete(key.hex())
                else:
                    await self._table.put(key.hex(), encode_twin(twin, _ANY_REGISTRY).decode())
        except RegistryUnavailable as error:
            event(_LOG, logging.WARNING, "cannot cache a twin record", reason=error.detail)

    async def _call(self, command: str, field: str, *values: Any) -> bytes | None:
        """Run the cache's GET or SET on the table. Entries do not expire there, so their number is limited."""
        (stored,) = await self._table.get([field])
        if command == "SET" and (
            stored is not None or ("XX" not in values and await self._table.count() < ENTRIES_MAX)
        ):
            await self._table.put(field, values[0].decode())
        return stored

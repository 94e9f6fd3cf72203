"""The genesis hash of the chain that a program uses, stored so that it outlasts a restart and a change of nodes."""

import logging

from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.pin_tables import PinTable, storage
from rmb_peer.registry.scope import Scope
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("chain")


class ChainMemory:
    """Genesis hashes by the name of the first configured node. A failure of the storage is logged."""

    def __init__(self, table: PinTable, pins: Scope | None = None) -> None:
        self._table = table
        self._pins = pins
        self._is_saved = False

    async def read(self, node: str) -> str | None:
        """Return the hash that an earlier run saved, if any."""
        try:
            async with storage("the chain's identity"):
                return ((await self._table.get([f"genesis:{node}"]))[0] or b"").decode(errors="replace") or None
        except RegistryUnavailable as error:
            event(_LOG, logging.WARNING, "cannot compare the chain with that of the last run", reason=error.detail)
            return None

    async def save(self, node: str, genesis: str | None) -> None:
        """Store the hash once, and add the pins that were made at other nodes of this chain."""
        if self._is_saved or genesis is None:
            return
        try:
            async with storage("the chain's identity"):
                if self._pins is not None:
                    await self._pins.identify(genesis)
                await self._table.put(f"genesis:{node}", genesis)
            self._is_saved = True
        except RegistryUnavailable as error:  # repeated with the next read
            event(_LOG, logging.DEBUG, "cannot store the chain's identity", reason=error.detail)

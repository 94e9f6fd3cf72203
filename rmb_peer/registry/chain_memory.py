"""The genesis hash and newest block time of a program's chain, stored to outlast a restart and a change of nodes."""

import logging
import math
import time

from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.pin_tables import PinTable, storage
from rmb_peer.registry.scope import Scope
from rmb_peer.runtime.logs import event, get_logger

SAVE_EVERY_S = 15.0
"""Seconds by which the chain must advance before its newest block time is stored again."""

_LOG = get_logger("chain")


class ChainMemory:
    """Genesis hashes by the name of the first configured node. A failure of the storage is logged.

    Attributes:
        is_new: whether this run found no stored block time.
    """

    def __init__(self, table: PinTable, pins: Scope | None = None) -> None:
        self._table = table
        self._pins = pins
        self._is_saved = False
        self._newest_s = -math.inf
        self._started_at = time.monotonic()
        self.is_new = False

    async def read(self, node: str) -> str | None:
        """Return the hash that an earlier run saved, if any."""
        try:
            async with storage("the chain's identity"):
                return ((await self._table.get([f"genesis:{node}"]))[0] or b"").decode(errors="replace") or None
        except RegistryUnavailable as error:
            event(_LOG, logging.WARNING, "cannot compare the chain with that of the last run", reason=error.detail)
            return None

    async def newest_s(self, genesis: str | None, seen_s: float) -> float:
        """Return the newer of `seen_s` and the stored block time, and store it. Skipped until the chain advances.

        No time in the future is stored, so that a node's wrong date cannot block the next run.
        """
        if genesis is None or seen_s - self._newest_s < SAVE_EVERY_S:
            return seen_s
        field = f"time:{genesis}"
        try:
            async with storage("the chain's newest block time"):
                value = (await self._table.get([field]))[0] or b""
                self.is_new |= not value
                stored_s = int(value) if value.isdigit() else 0
                if (past_s := int(min(seen_s, time.time()))) > stored_s:
                    await self._table.put(field, str(past_s))
        except RegistryUnavailable as error:
            event(_LOG, logging.WARNING, "cannot compare the node with that of the last run", reason=error.detail)
            stored_s = 0
        self._newest_s = max(seen_s, stored_s, self._newest_s)
        return self._newest_s

    async def infer_newest_s(self, genesis: str | None, age_s: float) -> float:
        """Return and store the time at which an earlier run read a record of this age; 0 if that is no news.

        The chain had a block of about that time.
        """
        read_s = time.time() - age_s
        if age_s <= time.monotonic() - self._started_at or read_s - self._newest_s < SAVE_EVERY_S:
            return 0.0
        return await self.newest_s(genesis, read_s)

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

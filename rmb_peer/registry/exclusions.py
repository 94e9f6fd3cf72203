"""The twins that a registry's operator has deleted or suspended, as one program knows them.

    await cache.load_exclusions()                  # the stored set, then the registry's; `cache.follow()` updates it
    cache.exclusions.listeners.append(on_change)   # def on_change(twin_id: int) -> None
    if twin_id in cache.exclusions.current: ...

The registry is the only writer. The copy does not expire, so it stays in force during an outage.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.errors import DestinationDeleted, DestinationSuspended, LocalError
from rmb_peer.protocol.signatures import ACCOUNT_BYTES
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.pin_tables import PinTable, storage
from rmb_peer.runtime.logs import event, get_logger

DELETED = "deleted"
SUSPENDED = "suspended"
ACTIVE = "active"

_LOG = get_logger("registry")


class Exclusion(NamedTuple):
    """The state of a twin in the registry.

    Attributes:
        account: the twin's account; empty if the registry does not know it.
        state: `DELETED` or `SUSPENDED`, or `ACTIVE` for the end of an exclusion.
    """

    twin_id: int
    account: bytes
    state: str

    @classmethod
    def from_json(cls, value: Any) -> "Exclusion":
        """Parse an entry of a registry's response, or raise `RegistryUnavailable`. An unknown state is a suspension."""
        match value:
            case {"id": int(twin_id), "account": str(account), "state": str(state)} if 1 <= twin_id <= TWIN_ID_MAX:
                with suppress(ValueError):
                    if len(key := bytes.fromhex(account)) in (0, ACCOUNT_BYTES):
                        return cls(int(twin_id), key, state if state in (DELETED, ACTIVE) else SUSPENDED)
        raise RegistryUnavailable("the registry sent a malformed entry for a deleted or suspended twin")

    def error(self) -> LocalError:
        """Return the error for a message to this twin."""
        return (DestinationDeleted if self.state == DELETED else DestinationSuspended)(self.twin_id)


class Exclusions:
    """The current set of excluded twins, with a copy in storage if `load` was called.

    Attributes:
        current: the excluded twins by id. It is changed in place, and only by this class.
        listeners: called with the id of each twin that has entered or left `current`, or changed its state.
        in_doubt: set when the set has affected a message, so that a client that polls rarely asks sooner.
    """

    def __init__(self) -> None:
        self.current: dict[int, Exclusion] = {}
        self.listeners: list[Callable[[int], None]] = []
        self.in_doubt = asyncio.Event()
        self._table: PinTable | None = None
        self._unsaved: set[int] = set()

    def check(self, twin_id: int) -> Exclusion | None:
        """Return a twin's exclusion, if it has one, for a message that is then rejected."""
        if (exclusion := self.current.get(twin_id)) is not None:
            self.in_doubt.set()
        return exclusion

    async def load(self, table: PinTable) -> None:
        """Add the exclusions that an earlier run stored in `table`, and store changes there. A failure is logged."""
        self._table = table
        try:
            async with storage("the excluded twins"):
                stored = await table.matching("*")
        except RegistryUnavailable as error:
            event(_LOG, logging.WARNING, "cannot load the excluded twins", reason=error.detail)
            return
        for field, value in stored.items():
            with suppress(ValueError):  # the registry's set replaces a damaged entry
                state, _, account = value.decode().partition(" ")
                self._set(Exclusion(int(field), bytes.fromhex(account), state))

    async def replace(self, excluded: Iterable[Exclusion]) -> None:
        """Make the set equal to the registry's whole set."""
        now = {one.twin_id: one for one in excluded}
        ended = [one._replace(state=ACTIVE) for one in self.current.values() if one.twin_id not in now]
        await self.apply([*ended, *now.values()])

    async def apply(self, changes: Iterable[Exclusion]) -> None:
        """Apply changes, tell the listeners, and store the result. A failed write is repeated by the next call."""
        changed = [one for one in changes if self._set(one)]
        for state in (DELETED, SUSPENDED, ACTIVE):
            if twins := [one.twin_id for one in changed if one.state == state]:
                event(_LOG, logging.INFO, f"the registry lists twins as {state}", count=len(twins), twins=twins[:20])
        if self._table is not None:
            self._unsaved.update(one.twin_id for one in changed)
            try:
                await self._save(self._table)
            except RegistryUnavailable as error:
                event(_LOG, logging.WARNING, "cannot store the excluded twins", reason=error.detail)

    def _set(self, one: Exclusion) -> bool:
        if self.current.get(one.twin_id) == (None if one.state == ACTIVE else one):
            return False
        if one.state == ACTIVE:
            del self.current[one.twin_id]
        else:
            self.current[one.twin_id] = one
        for tell in self.listeners:
            tell(one.twin_id)
        return True

    async def _save(self, table: PinTable) -> None:
        for twin_id in list(self._unsaved):
            async with storage("the excluded twins"):
                if (one := self.current.get(twin_id)) is None:
                    await table.delete(str(twin_id))
                else:
                    await table.put(str(twin_id), f"{one.state} {one.account.hex()}")
            self._unsaved.discard(twin_id)

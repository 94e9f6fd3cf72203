"""Who belongs to this relay, by the operator's rule and the invitations; for signing in and for the registry alike.

The store remembers which ticket each twin has shown last. So every process knows, also of a twin that is away, whether
it could still come for its mail.
"""

import asyncio
from contextlib import suppress
from typing import Any

from relay.routing_rules import Refusal
from relay.signin.admission import AdmissionRule, Admitted
from relay.signin.invitations import Invitations
from relay.store.client import STORE_ERRORS, Store
from relay.store.keys import INVITATIONS, TICKET_CHANGES, TICKET_HOLDERS

LOOK_EVERY_S = 1.0
"""How soon a process hears of a ticket that was shown to another one."""

_HOLDERS_AT_ONCE = 1000


class Membership:
    """Admits twins.

    Attributes:
        rule: what is known without asking the store.
    """

    def __init__(self, rule: AdmissionRule, invitations: Invitations, store: Store) -> None:
        """Set up; the store is not owned."""
        self.rule = rule
        self._invitations = invitations
        self._store: Any = store
        self._changes: bytes | None = None
        self._unsaved: dict[int, Admitted] = {}
        self._stirred = asyncio.Event()

    async def admit(self, twin: int | None, ticket: str | None) -> Admitted | Refusal:
        """Decide on a twin that has proven who it is; `None` for somebody who has no id."""
        admitted = self.rule.admit(twin, ticket)
        if isinstance(admitted, Refusal) and self.rule.takes_ticket(twin) and ticket is not None:
            admitted = await self._invitations.admit(twin, ticket)
        if twin and isinstance(admitted, Admitted) and admitted.ticket and self.rule.holders.get(twin) != admitted:
            self.rule.holders[twin] = self._unsaved[twin] = admitted
            self._stirred.set()
        return admitted

    async def run(self) -> None:
        """Keep in step with the store, until cancelled."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(LOOK_EVERY_S):
                    await self._stirred.wait()
            self._stirred.clear()
            await self.sync()

    async def sync(self) -> None:
        """Write what this process has seen, and read what others have. Without a store what was known goes on."""
        if self.rule.now.mode == "ticket":
            with suppress(*STORE_ERRORS):
                await self._save()
                await self._load()

    async def _save(self) -> None:
        if saved := dict(self._unsaved):
            digests = {twin: admitted.ticket.hex() for twin, admitted in saved.items() if admitted.ticket}
            await self._store.hset(TICKET_HOLDERS, mapping=digests)
            await self._store.incr(TICKET_CHANGES)
            self._unsaved = {twin: one for twin, one in self._unsaved.items() if saved.get(twin) != one}

    async def _load(self) -> None:
        changes = await self._store.get(TICKET_CHANGES)
        if changes == self._changes:
            return
        invitations = set(await self._store.hkeys(INVITATIONS))
        holders = {
            int(twin): Admitted(bytes.fromhex(digest.decode()), digest in invitations)
            async for twin, digest in self._store.hscan_iter(TICKET_HOLDERS, count=_HOLDERS_AT_ONCE)
        }
        self.rule.holders, self._changes = holders | self._unsaved, changes

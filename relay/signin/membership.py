"""Decides which twins may connect to the relay and use its registry, by the operator's rule and by invitations.

Redis records the ticket (admission secret) that each twin presented last. So every relay process knows whether a twin,
even an offline one, could still connect to collect its queued messages.
"""

import asyncio
from contextlib import suppress
from typing import Any

from relay.routing_rules import Refusal
from relay.signin.admission import AdmissionRule, Admitted
from relay.signin.change_log import changed_twins, log_change
from relay.signin.invitations import Invitations
from relay.store.client import STORE_ERRORS, Store
from relay.store.keys import INVITATIONS, TICKET_CHANGES, TICKET_HOLDERS, TICKET_LOG
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.runtime.concurrency.ticks import until_tick_s

LOOK_EVERY_S = 1.0
"""Seconds between reloads of the twins' admission tickets from Redis.

A relay process thereby learns which tickets were presented to the relay's other processes.
"""

LOGGED_MAX = 10_000
"""Number of changes in the log of ticket holders. A process that is further behind reads all holders."""

_SCAN_COUNT = 1000


class AdmissionControl:
    """Decides whether a twin may use the relay, by the operator's policy or by an invitation.

    Each twin's most recent ticket is recorded in Redis, so that the relay's other processes know it too.

    Attributes:
        rule: the policy, suspended twins and last tickets in memory, which can be checked without Redis.
    """

    def __init__(self, rule: AdmissionRule, invitations: Invitations, store: Store) -> None:
        """Create the admission check. The caller remains responsible for closing `store`."""
        self.rule = rule
        self._invitations = invitations
        self._store: Any = store
        self._changes: int | None = None
        self._unsaved: dict[int, Admitted] = {}
        self._wakeup = asyncio.Event()

    def is_retired(self) -> bool:
        """Return whether this relay was removed from its network, and so admits nobody."""
        return False

    def is_open(self) -> bool:
        """Return whether anybody may become a member."""
        return self.rule.now.mode == "open"

    async def admit(self, twin: int | None, ticket: str | None, account: bytes | None = None) -> Admitted | Refusal:
        """Decide whether to admit an authenticated twin, and record its ticket. `twin` is None before it has an id.

        `account` is the twin's proven account, if known; see `Invitations.admit`.
        """
        admitted = self.rule.admit(twin, ticket)
        if isinstance(admitted, Refusal) and self.rule.takes_ticket(twin) and ticket is not None:
            admitted = await self._invitations.admit(twin, ticket, account)
        if twin and isinstance(admitted, Admitted) and admitted.ticket and self.rule.holders.get(twin) != admitted:
            self.rule.holders[twin] = self._unsaved[twin] = admitted
            self._wakeup.set()
        return admitted

    async def admit_newcomer(self, ticket: str | None) -> Admitted | Refusal:
        """Decide whether a client without an id may look up a name, as `rmb-peer join` does before it registers."""
        return await self.admit(None, ticket)

    async def run(self) -> None:
        """Keep the table of each twin's last presented ticket synchronised with Redis, until cancelled."""
        while True:
            await is_set_within(self._wakeup, until_tick_s(LOOK_EVERY_S))
            self._wakeup.clear()
            await self.sync()

    async def sync(self) -> None:
        """Save newly presented tickets to Redis, and load those that twins presented to other processes.

        If Redis fails, keep the known state.
        """
        if self.rule.now.mode == "ticket":
            with suppress(*STORE_ERRORS):
                await self._save()
                await self._load()

    async def _save(self) -> None:
        if saved := dict(self._unsaved):
            digests = {twin: admitted.ticket.hex() for twin, admitted in saved.items() if admitted.ticket}
            await self._store.hset(TICKET_HOLDERS, mapping=digests)
            await log_change(self._store, TICKET_CHANGES, TICKET_LOG, digests, LOGGED_MAX)
            self._unsaved = {twin: one for twin, one in self._unsaved.items() if saved.get(twin) != one}

    async def _load(self) -> None:
        changes = int(await self._store.get(TICKET_CHANGES) or 0)
        if changes == self._changes:
            return
        if (twins := await changed_twins(self._store, TICKET_LOG, self._changes, changes)) is None:
            self.rule.holders = await self._read_all() | self._unsaved
        else:
            for start in range(0, len(twins), _SCAN_COUNT):
                holders = await self._read(twins[start : start + _SCAN_COUNT])
                self.rule.holders.update(holders | self._unsaved)
        self._changes = changes

    async def _read(self, twins: list[int]) -> dict[int, Admitted]:
        stored = await self._store.hmget(TICKET_HOLDERS, twins)
        if not (digests := {twin: digest for twin, digest in zip(twins, stored, strict=True) if digest}):
            return {}
        invitations = await self._store.hmget(INVITATIONS, list(digests.values()))
        return {
            twin: Admitted(bytes.fromhex(digest.decode()), invitation is not None)
            for (twin, digest), invitation in zip(digests.items(), invitations, strict=True)
        }

    async def _read_all(self) -> dict[int, Admitted]:
        invitations = set(await self._store.hkeys(INVITATIONS))
        return {
            int(twin): Admitted(bytes.fromhex(digest.decode()), digest in invitations)
            async for twin, digest in self._store.hscan_iter(TICKET_HOLDERS, count=_SCAN_COUNT)
        }

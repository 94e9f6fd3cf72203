"""Provisional ids, for clients that register at a relay with `--admission ticket` without sending a ticket.

Such an id is reserved in the registry, so it is never allocated twice. Its account and record stay in a bounded pool
outside the registry: no lookup, listing or route finds them, so the twin has no mailbox. They move into the registry
when the twin presents a valid ticket.
"""

import logging
from typing import Any

import orjson

from relay.registry.errors import IdNotYours, RegistryFull, TwinDeleted, VersionNotGreater
from relay.registry.scripts import lua
from relay.registry.store import Claimed, RegistryStore
from relay.routing_rules import Refusal
from relay.signin.admission import not_admitted
from relay.signin.invitations import STORE_AWAY
from relay.signin.membership import AdmissionControl
from relay.store.answers import answer_of
from relay.store.client import Store
from relay.store.keys import PROVISIONAL_ACCOUNTS, PROVISIONAL_RECORDS
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.logs import event, get_logger

POOL_MAX = 1000
"""Maximum number of twin ids that are reserved for clients without a ticket.

All relay processes on one Redis share this limit. Each reserved id can store a record of up to 16 KiB.
"""

_LOG = get_logger("relay.registry")


class ProvisionalIds:
    """Pool of provisional twin ids: ids reserved for clients that have yet to present the required ticket.

    All processes of a relay share it. Any method may raise `RegistryUnavailable`.

    Attributes:
        registry: the registry to which a twin moves once it presents a valid ticket.
    """

    def __init__(self, redis: Store, registry: RegistryStore, membership: AdmissionControl) -> None:
        self._redis: Any = redis
        self.registry = registry
        self._membership = membership
        self._script = self._redis.register_script(lua("provisional.lua"))

    async def add(self, account: bytes, network: str) -> Claimed:
        """Reserve a twin id for an account until its client presents an admission ticket.

        `network` is the client's IP network. If too many ids are reserved, the network with the most ids loses its
        oldest one.

        Raises:
            RegistryFull: no further id can be allocated.
        """
        reserved = await self.registry.reserve()
        twin_id, evicted = await self._change("add", account, reserved, network, POOL_MAX)
        if evicted:
            event(_LOG, logging.WARNING, "too many provisional ids: one was released", twin=evicted, limit=POOL_MAX)
        return Claimed(twin_id, twin_id == reserved)

    async def id_of(self, account: bytes) -> int | None:
        """Return an account's provisional twin id, or `None` if it has none or is already registered.

        A provisional id is only reserved until the client presents an admission ticket.
        """
        entry = await answer_of(self._redis.hget(PROVISIONAL_ACCOUNTS, account.hex()))
        if entry is None:
            return None
        twin_id = int(entry.partition(b" ")[0])
        # The operator may have added the account since, or a twin may have returned to the id after a loss of data.
        if await self.registry.id_of(account) is None and await self.registry.record(twin_id) is None:
            return twin_id
        await self._change("drop", account, twin_id)
        return None

    async def keep(self, record: SignedTwin) -> bool:
        """Store the record of a twin whose id is only reserved until it presents a ticket (the relay's admission
        secret).

        Return false if the id is not reserved for the record's account. Record versions are not compared, because a
        client that cannot read this record back starts again at version 1.

        Raises:
            InvalidSignature: the twin did not sign the record.
        """
        twin = record.twin
        if await self.id_of(twin.account) != twin.id:
            return False
        record.verify()
        stored = orjson.dumps(record.with_prekey(b"").to_json())
        return bool(await self._change("record", twin.account, twin.id, stored))

    async def record(self, twin_id: int) -> SignedTwin | None:
        """Return the record of a twin whose id is only reserved until it presents a ticket, or `None`."""
        stored = await answer_of(self._redis.hget(PROVISIONAL_RECORDS, str(twin_id)))
        return None if stored is None else SignedTwin.from_json(orjson.loads(stored))

    async def confirm(self, record: SignedTwin, ticket: str | None) -> Refusal | None:
        """Make an authenticated twin's provisional id permanent, if its admission ticket is valid.

        Return a `Refusal` on failure, otherwise `None`. The twin needs a valid ticket even if its id is on the
        operator's allow list, because any client could have been given that id.
        """
        twin = record.twin
        membership = self._membership
        admitted = await membership.admit(
            twin.id if membership.rule.is_shut_out(twin.id) else None, ticket, twin.account
        )
        if isinstance(admitted, Refusal):
            return admitted
        refusal = None
        try:
            await self.registry.store_reserved(record)
        except VersionNotGreater:
            pass  # another session of this twin was faster
        except (RegistryFull, TwinDeleted) as error:
            return not_admitted(error.detail)
        except IdNotYours:
            refusal = _lost(twin.id)
        else:
            await membership.admit(twin.id, ticket, twin.account)
        await self._change("drop", twin.account, twin.id)
        return refusal

    async def _change(self, action: str, account: bytes, twin_id: int, *more: str | bytes | int) -> Any:
        names = [PROVISIONAL_ACCOUNTS, PROVISIONAL_RECORDS]
        return await answer_of(self._script(keys=names, args=[action, account.hex(), twin_id, *more]))


class ProvisionalSignIn:
    """Twin lookup for authentication only: finds registered twins, and those whose id is reserved pending a ticket."""

    def __init__(self, registry: CachedRegistry, pool: ProvisionalIds) -> None:
        self._registry = registry
        self._pool = pool
        self.peek = registry.peek
        self.exclusions = pool.registry.exclusions

    async def get(self, twin_id: int) -> Twin | None:
        if (twin := await self._registry.get(twin_id)) is not None:
            return twin
        record = await self._pool.record(twin_id)
        return await self._just_confirmed(twin_id) if record is None else record.twin

    async def _just_confirmed(self, twin_id: int) -> Twin | None:
        """Read a twin from the registry, bypassing the cache, and then cache it.

        The cache may lack a twin that was registered a moment ago, when another of its connections presented an
        admission ticket.
        """
        if (twin := await self._pool.registry.get(twin_id)) is not None:
            self._registry.invalidate(twin)
        return twin

    async def confirm(self, twin: Twin, ticket: str | None) -> Refusal | None:
        """Ensure that an authenticated twin is in the registry.

        If its id is only reserved (provisional), a valid admission ticket moves its record into the registry. Return a
        `Refusal` on failure, such as an invalid ticket; otherwise `None`.
        """
        try:
            known = await self._registry.get(twin.id)
            if known is None and (record := await self._pool.record(twin.id)) is not None:
                if (refusal := await self._pool.confirm(record, ticket)) is not None:
                    return refusal
                self._registry.invalidate(known := record.twin)
            known = known or await self._just_confirmed(twin.id)
        except RegistryUnavailable:
            return STORE_AWAY
        return None if known is not None and known.account == twin.account else _lost(twin.id)


def _lost(twin_id: int) -> Refusal:
    return not_admitted(f"twin id {twin_id} does not belong to this key: restart the gateway to register again")

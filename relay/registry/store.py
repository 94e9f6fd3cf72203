"""Storage of the hosted twin registry in Redis or Valkey.

Ids are allocated from 1 and belong to an account permanently. A record becomes visible when its twin has signed it, and
each new version must be greater. Lua scripts enforce both rules, so any number of relay processes can share the data.
"""

import time
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

import orjson

from relay.registry.errors import IdNotYours, NameConflict, RegistryClosed, RegistryFull, TwinDeleted, VersionNotGreater
from relay.registry.exclusions import ExclusionStore
from relay.registry.reader import WATCH_POLL_S, RegistryReader, read_stored
from relay.registry.scripts import lua
from relay.settings.config import TWINS_MAX
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.errors import InvalidSignature
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.sealed.prekeys import read_prekey, supersedes
from rmb_peer.protocol.signatures import Signer
from rmb_peer.protocol.ss58 import encode_account
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import VERSION_MAX, SignedTwin, sign_twin
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import RegistryRefused

CLAIM_KEEP_S = 24 * 3600.0
"""Seconds for which a newly allocated twin id is kept for an account that has not yet published its record.

After that, the account must request an id again.
"""

StoreScript = Callable[..., Awaitable[Any]]
"""Callable that runs a Lua script with `keys` and `args`."""

_CLAIMS_FORGOTTEN_AT_ONCE = 100


@dataclass(frozen=True, slots=True)
class Claimed:
    """The result of claiming a twin id.

    Attributes:
        id: the account's twin id.
        new: whether this claim allocated the id.
    """

    id: int
    new: bool


class RegistryStore(RegistryReader, Registry):
    """Twin registry stored in Redis. The caller owns the client. Any method may raise `RegistryUnavailable`.

    Attributes:
        exclusions: the deleted and suspended twins.
    """

    def __init__(
        self,
        redis: Store,
        *,
        twins_max: int = TWINS_MAX,
        claim_keep_s: float = CLAIM_KEEP_S,
        clock: Callable[[], float] = time.time,
        watch_poll_s: float = WATCH_POLL_S,
    ) -> None:
        super().__init__(redis, clock, watch_poll_s)
        self._twins_max = twins_max
        self._claim_keep_s = claim_keep_s
        self.exclusions = ExclusionStore(redis, clock, self.stir, published=self._STANDALONE)
        self._deleted = [keys.DELETED_KEYS] if self._STANDALONE else []  # all replicas must decide alike
        self._claim_script = self._script(lua("claim.lua"))
        self._reserve_script = self._script(lua("reserve.lua"))
        self._adopt_script = self._script(lua("adopt.lua"))
        self._store_script = self._script(lua("store_record.lua"))
        self._replace_script = self._script(lua("replace_record.lua"))
        self._name_script = self._script(lua("store_name.lua"))

    def _script(self, source: str) -> StoreScript:
        """Register a Lua script that writes to the registry, and return a callable that runs it.

        The script must be deterministic, because a replicated registry runs it on every replica.
        """
        script: StoreScript = self._redis.register_script(source)
        return script

    async def put(self, signer: Signer, relays: frozenset[str], public_key: bytes | None) -> Twin:
        while True:
            now = await self.get_by_account(signer.account)
            if now is not None and (now.relays, now.public_key) == (relays, public_key):
                return now
            twin_id, version = (now.id, now.version) if now else ((await self.claim(signer.account)).id, 0)
            if version >= VERSION_MAX:
                raise RegistryRefused(f"the record of twin {twin_id} has the last version there is")
            twin = Twin(twin_id, signer.account, relays, public_key, version + 1)
            if now is not None:
                twin = replace(twin, keys=now.keys, roots=now.roots)
            try:
                await self.store(sign_twin(twin, signer))
            except VersionNotGreater:
                continue  # another process wrote a greater version meanwhile; retry on top of it
            return twin

    async def claim(self, account: bytes, *, may_be_new: bool = True) -> Claimed:
        """Return the account's twin id, allocating one if it has none.

        The caller must have verified that the account requested it. An id without a record is not visible to others.

        Args:
            account: the account's public key.
            may_be_new: whether a new id may be allocated.

        Raises:
            RegistryClosed: the account has no id and `may_be_new` is false.
            RegistryFull: no further id can be allocated.
            TwinDeleted: the account is a key of a deleted twin.
        """
        now = self._clock()
        names = [keys.REGISTRY_ACCOUNTS, keys.REGISTRY_CLAIMS, keys.REGISTRY_LAST_ID, keys.REGISTRY_RECORDS]
        number, new = await answer_of(
            self._claim_script(
                keys=[*names, *self._deleted],
                args=[
                    account.hex(),
                    now,
                    now - self._claim_keep_s,
                    _CLAIMS_FORGOTTEN_AT_ONCE,
                    self._twins_max if may_be_new else 0,
                    TWIN_ID_MAX,
                ],
            )
        )
        if new == -1:
            raise TwinDeleted(number)
        if number == 0 and not may_be_new:
            raise RegistryClosed(
                "this relay gives ids only to twins that its operator enters: ask for "
                f"`rmb-relay twins add {encode_account(account)}`"
            )
        if number == 0:
            raise self._full()
        return Claimed(int(number), bool(new))

    async def reserve(self) -> int:
        """Allocate a twin id without assigning it to an account; `store_reserved` assigns it later.

        The id does not count against `twins_max`.

        Raises:
            RegistryFull: no further id can be allocated.
        """
        await self.check_not_full()
        if not (twin_id := await self._reserve()):
            raise self._full()
        return twin_id

    async def _reserve(self) -> int:
        names = [keys.REGISTRY_LAST_ID, keys.REGISTRY_RECORDS, keys.DELETED_KEYS]
        return int(await answer_of(self._reserve_script(keys=names, args=[TWIN_ID_MAX])))

    async def keep_for_owners(self, owners: Collection[tuple[int, bytes]], claimant: bytes) -> None:
        """Keep new twins from getting the ids of `owners`, which are pairs of id and account.

        Later allocations start above these ids. If `claimant` is one of the accounts, it gets its id.
        """
        last_id = int(await answer_of(self._redis.get(keys.REGISTRY_LAST_ID)) or 0)
        unallocated = sorted(pair for pair in owners if last_id < pair[0] <= self._twins_max)
        for twin_id, account in unallocated:
            if account == claimant or twin_id == unallocated[-1][0]:
                await self._adopt(twin_id, account if account == claimant else None, self._clock())

    async def _adopt(self, twin_id: int, account: bytes | None, now_s: float) -> Any:
        names = [keys.REGISTRY_ACCOUNTS, keys.REGISTRY_CLAIMS, keys.REGISTRY_LAST_ID, keys.REGISTRY_RECORDS]
        return await answer_of(self._adopt_script(keys=names, args=[twin_id, (account or b"").hex(), now_s]))

    async def store_reserved(self, record: SignedTwin) -> None:
        """Store a twin's first record under a reserved id, and assign that id to the record's account.

        The id must come from `reserve`, which allocates ids without an account.

        Raises:
            RegistryFull: there are `twins_max` twins.
            InvalidSignature, IdNotYours, VersionNotGreater: see `store`.
        """
        await self.check_not_full()
        await self._store(record, max(self._twins_max, record.twin.id))  # released ids leave gaps

    async def check_not_full(self) -> None:
        """Raise `RegistryFull` if there are `twins_max` twins."""
        if await answer_of(self._redis.hlen(keys.REGISTRY_ACCOUNTS)) >= self._twins_max:
            raise self._full()

    def _full(self) -> RegistryFull:
        return RegistryFull(f"this registry is full ({self._twins_max} twins): ask its operator to raise --twins-max")

    async def store(
        self, record: SignedTwin, *, returning: bool = False, joined_as: bytes | None = None, follows: int | None = None
    ) -> bool:
        """Store a record signed by its twin.

        Args:
            record: the signed record.
            returning: whether an account without an id may take the record's id if that is free. This lets a registry
                that lost its data get its twins back under their old ids.
            joined_as: the account that a network's directory has for the id. A successor may store the first record.
            follows: the version on which the record builds. If a later one is stored, the record would undo it.

        Returns:
            whether this is the twin's first record.

        Raises:
            InvalidSignature: the twin did not sign the record.
            IdNotYours: the id was not allocated to the account.
            VersionNotGreater: this or a later version is already stored, or one after `follows`.
            TwinDeleted: the id, the account or another key in the record is that of a deleted twin.
        """
        return await self._store(record, self._twins_max if returning else 0, joined_as, follows)

    async def _store(
        self, record: SignedTwin, return_max: int, joined_as: bytes | None = None, follows: int | None = None
    ) -> bool:
        """Verify and store a twin's record, and return whether the twin had no record before.

        After data loss, an account that this registry does not know may take back the id stated in its record.
        `return_max` limits such recoveries in two ways: it is the highest id that may be taken back, and the maximum
        number of accounts. A value of 0 forbids them.
        """
        record.verify()
        twin = record.twin
        outcome, current = await answer_of(
            self._store_script(
                keys=[
                    keys.REGISTRY_ACCOUNTS,
                    keys.REGISTRY_CLAIMS,
                    keys.REGISTRY_RECORDS,
                    keys.REGISTRY_IDS,
                    keys.REGISTRY_CHANGES,
                    keys.REGISTRY_LAST_CHANGE,
                    keys.REGISTRY_LAST_ID,
                    keys.REGISTRY_KEYS,
                    *self._deleted,
                ],
                args=[
                    twin.id,
                    twin.account.hex(),
                    twin.version if follows is None else min(twin.version, follows + 1),  # must exceed the stored one
                    orjson.dumps(record.with_prekey(b"").to_json()),  # prekeys are stored and verified separately
                    return_max,
                    "".join(f"{root.account.hex()} " for root in twin.roots),
                    "".join(f"{key.key.hex()} " for key in twin.keys),
                    *([joined_as.hex()] if joined_as else []),
                ],
            )
        )
        if outcome in (b"old", "old"):
            raise VersionNotGreater(twin.id, int(current))
        if outcome in (b"deleted", "deleted"):
            raise TwinDeleted(current, network=self.exclusions.network)
        if outcome in (b"not yours", "not yours"):
            raise IdNotYours(f"twin id {twin.id} does not belong to this account: claim an id for it first")
        self.stir()
        return outcome in (b"created", "created")

    async def store_prekey(self, twin_id: int, prekey: bytes) -> None:
        """Store a prekey (a short-lived public encryption key) in its twin's record.

        A prekey that is older than the current one is ignored, because it may be a replay.

        Raises:
            InvalidSignature: no key of the twin has signed the prekey.
            IdNotYours: there is no such twin.
        """
        if (change := await self._with_prekey(twin_id, prekey)) is not None:
            names = [keys.REGISTRY_RECORDS, keys.REGISTRY_CHANGES, keys.REGISTRY_LAST_CHANGE, keys.PREKEY_MARKS]
            await answer_of(self._replace_script(keys=names, args=[twin_id, *change]))
            self.stir()

    async def _with_prekey(self, twin_id: int, prekey: bytes) -> tuple[bytes, bytes] | None:
        """Return a twin's stored JSON record, and a copy of it that holds `prekey` (a short-lived public encryption
        key).

        Return `None` if `prekey` is not newer than the stored prekey.
        """
        stored = await self.record(twin_id)
        now_s = int(self._clock())
        record = read_stored(stored, twin_id)
        if stored is None or record is None:
            raise IdNotYours(f"twin {twin_id} has no record here")
        new = read_prekey(prekey, record.twin, None, now_s)
        with suppress(InvalidSignature):
            if not supersedes(new, read_prekey(record.twin.prekey, record.twin, None, now_s), now_s):
                return None
        return stored, orjson.dumps(record.with_prekey(prekey).to_json())

    async def check_name(self, signed: SignedName) -> Twin:
        """Verify that a key that may sign for the twin now has signed its site name, and return the twin.

        Raises:
            InvalidSignature: no such key has signed it.
            IdNotYours: there is no such twin.
        """
        if (twin := await self.get(signed.twin_id)) is None:
            raise IdNotYours(f"twin {signed.twin_id} has no record here")
        if signed.key not in twin.signers(int(self._clock())):
            raise InvalidSignature(f"this key may not sign for twin {twin.id}")
        signed.verify()
        return twin

    async def store_name(self, signed: SignedName, twin: Twin) -> None:
        """Atomically give a twin its site name, and free its previous one. `twin` is the result of `check_name`.

        Raises:
            NameConflict: another twin has the name, or this twin has signed a later one.
            IdNotYours: the twin was deleted.
            RegistryRefused: this registry stores no names.
        """
        signers = " ".join(key.hex() for key in twin.signers(int(self._clock())))
        arguments = [twin.id, signed.name, signed.version, orjson.dumps(signed.to_json()), signers]
        names = [keys.REGISTRY_NAMES, keys.REGISTRY_RECORDS, keys.REGISTRY_FORMER_NAMES]
        feed = [keys.REGISTRY_CHANGES, keys.REGISTRY_LAST_CHANGE]
        outcome = await answer_of(self._name_script(keys=names + feed, args=arguments))
        self.stir()
        if outcome == b"no twin":
            raise IdNotYours(f"twin {twin.id} has no record here")
        if outcome == b"taken":
            raise NameConflict(
                f"the name {signed.name} is taken: choose another, or ask the operator to free it with "
                "`rmb-relay twins delete`"
            )
        if outcome == b"old":
            raise NameConflict(f"twin {twin.id} has signed a later name: sign a greater version")

    async def delete(self, twin_id: int) -> bool:
        """Delete a twin's record, free its name, and exclude its id and keys; return whether it had a record."""
        return await self.exclusions.delete(twin_id)

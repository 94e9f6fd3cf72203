"""The registry of twins that a relay hosts, in its Redis or Valkey.

Ids are allocated from 1 and belong to an account for good. A record becomes visible when its twin has signed it; each
further version must be greater. Scripts in the store keep both rules, so any number of relay processes can share it.
"""

import asyncio
import logging
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, cast

import orjson

from relay.settings.config import TWINS_MAX
from relay.store import keys
from relay.store.client import STORE_ERRORS, Store
from relay.store.lua import read_lua
from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.sealed.prekeys import read_prekey, supersedes
from rmb_peer.protocol.signatures import Signer
from rmb_peer.protocol.ss58 import encode_account
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import VERSION_MAX, SignedTwin, sign_twin
from rmb_peer.registry.base import Registry, RegistryRefused, RegistryUnavailable
from rmb_peer.runtime.logs import event, get_logger

CLAIM_KEEP_S = 24 * 3600.0
"""How long an id waits for its first record; then the account must claim again."""

WATCH_POLL_S = 1.0
"""How often `watch` asks for changes of other processes: one small read. Those of this process are seen at once."""

StoreScript = Callable[..., Awaitable[Any]]
"""Runs a script with `keys` and `args`."""

_WATCH_BATCH = 500
_CLAIMS_FORGOTTEN_AT_ONCE = 100

_LOG = get_logger("relay.registry")


class IdNotYours(RegistryRefused):
    """The record's id was not allocated to its account."""


class VersionNotGreater(RegistryRefused):
    """A record of this or a later version is already here.

    Attributes:
        current: the version that is here.
    """

    def __init__(self, twin_id: int, current: int) -> None:
        super().__init__(f"the record of twin {twin_id} has version {current}: sign a greater version")
        self.current = current


class RegistryClosed(RegistryRefused):
    """Only the operator gives ids."""


class RegistryFull(RegistryRefused):
    """No further id can be allocated."""


@dataclass(frozen=True, slots=True)
class Claimed:
    """The answer to a claim.

    Attributes:
        id: the account's twin id.
        new: whether it was allocated just now.
    """

    id: int
    new: bool


@dataclass(frozen=True, slots=True)
class Changes:
    """A piece of the feed of changes, in which each twin appears once, at its latest change.

    Attributes:
        feed: name of the numbering; when it differs from the last one seen, start again from 0.
        next: number to ask after for what follows.
        records: the records, as they are now, as JSON.
        restored: whether the store has not come as far as the number that was asked after, since it was restored from a
            backup. `feed` has another name then, so that the asker starts again.
    """

    feed: str
    next: int
    records: list[bytes]
    restored: bool = False

    @property
    def twins(self) -> list[SignedTwin]:
        """The records, read."""
        return _read_all(self.records)


class RegistryStore(Registry):
    """A registry on a Redis connection, which it does not own. Every call may raise `RegistryUnavailable`.

    Attributes:
        next_change: set when a record changes; then another event takes its place. Changes of other processes are
            noticed while `watch` runs.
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
        self._redis: Any = redis  # the types of both clients' commands differ without need
        self._twins_max = twins_max
        self._claim_keep_s = claim_keep_s
        self._clock = clock
        self._watch_poll_s = watch_poll_s
        self.next_change = asyncio.Event()
        self._claim_script = self._script(read_lua("relay.registry", "claim"))
        self._reserve_script = self._script(read_lua("relay.registry", "reserve"))
        self._delete_script = self._script(read_lua("relay.registry", "delete"))
        self._store_script = self._script(read_lua("relay.registry", "store_record"))
        self._replace_script = self._script(read_lua("relay.registry", "replace_record"))

    def _script(self, source: str) -> StoreScript:
        """Every write is one script that depends on its arguments alone: `agreed` runs the same on several stores."""
        script: StoreScript = self._redis.register_script(source)
        return script

    # --- the contract of `Registry` -----------------------------------------------------------------------------------

    async def get(self, twin_id: int) -> Twin | None:
        record = await self.signed(twin_id)
        return None if record is None else record.twin

    async def get_by_account(self, account: bytes) -> Twin | None:
        record = await self.signed_by_account(account)
        return None if record is None else record.twin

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
                continue  # another process wrote in between; its version is greater, so this ends
            return twin

    async def watch(self) -> AsyncIterator[Twin]:
        feed, after = "", None
        failed = False
        while True:
            next_change = self.next_change
            try:
                changes = await self.changes(after, _WATCH_BATCH)
            except RegistryUnavailable as error:
                if not failed:
                    event(_LOG, logging.WARNING, "changes of twins cannot be read", reason=error.detail)
                failed = True
                await asyncio.sleep(self._watch_poll_s)
                continue
            failed = False
            if feed not in ("", changes.feed):
                feed, after = changes.feed, 0
                self.stir()  # gateways that wait for changes write their records again
                continue
            feed, after = changes.feed, changes.next
            if changes.records and not next_change.is_set():
                self.stir()
            for record in changes.twins:
                yield record.twin
            if len(changes.records) < _WATCH_BATCH:
                await until_happened(self._watch_poll_s, next_change)

    async def close(self) -> None:
        """Nothing to release: the connection is not owned."""

    # --- for the host -------------------------------------------------------------------------------------------------

    async def claim(self, account: bytes, *, may_be_new: bool = True) -> Claimed:
        """The id of an account, allocated when it has none.

        The caller has checked that the account asks for it. An id without a record is not visible to others.

        Args:
            account: its public key.
            may_be_new: whether it may get an id if it has none.

        Raises:
            RegistryClosed: it may not.
            RegistryFull: no further id can be allocated.
        """
        now = self._clock()
        number, new = await answer_of(
            self._claim_script(
                keys=[keys.REGISTRY_ACCOUNTS, keys.REGISTRY_CLAIMS, keys.REGISTRY_LAST_ID, keys.REGISTRY_RECORDS],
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
        if number == 0 and not may_be_new:
            raise RegistryClosed(
                "this relay gives ids only to twins that its operator enters: ask for "
                f"`rmb-relay twins add {encode_account(account)}`"
            )
        if number == 0:
            raise self._full()
        return Claimed(int(number), bool(new))

    async def reserve(self) -> int:
        """Allocate an id that no claim will get, for `store_reserved`. It does not count against `twins_max`.

        Raises:
            RegistryFull: no further id can be allocated.
        """
        await self._check_not_full()
        if not (twin_id := await self._reserve()):
            raise self._full()
        return twin_id

    async def _reserve(self) -> int:
        names = [keys.REGISTRY_LAST_ID, keys.REGISTRY_RECORDS]
        return int(await answer_of(self._reserve_script(keys=names, args=[TWIN_ID_MAX])))

    async def store_reserved(self, record: SignedTwin) -> None:
        """Store the first record of a reserved id.

        Raises:
            RegistryFull: there are `twins_max` twins.
            InvalidSignature, IdNotYours, VersionNotGreater: see `store`.
        """
        await self._check_not_full()
        await self._store(record, max(self._twins_max, record.twin.id))  # released ids leave gaps

    async def _check_not_full(self) -> None:
        if await answer_of(self._redis.hlen(keys.REGISTRY_ACCOUNTS)) >= self._twins_max:
            raise self._full()

    def _full(self) -> RegistryFull:
        return RegistryFull(f"this registry is full ({self._twins_max} twins): ask its operator to raise --twins-max")

    async def store(self, record: SignedTwin, *, returning: bool = False) -> bool:
        """Keep a record that its twin has signed.

        Args:
            record: the record.
            returning: whether an account without an id may have this one if nobody else has it. So a registry that lost
                its data gets its twins back under the ids by which others know them.

        Returns:
            whether it is the first of this twin.

        Raises:
            InvalidSignature: the twin did not sign this.
            IdNotYours: the id was not allocated to the account.
            VersionNotGreater: this or a later version is already here.
        """
        return await self._store(record, self._twins_max if returning else 0)

    async def _store(self, record: SignedTwin, return_max: int) -> bool:
        """`return_max` bounds the id, and the number of accounts, for an account without an id; 0 rejects it."""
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
                ],
                args=[
                    twin.id,
                    twin.account.hex(),
                    twin.version,
                    orjson.dumps(record.with_prekey(b"").to_json()),  # its gateway brings that, and it is checked then
                    return_max,
                    "".join(f"{root.account.hex()} " for root in twin.roots),
                    "".join(f"{key.key.hex()} " for key in twin.keys),
                ],
            )
        )
        if outcome in (b"old", "old"):
            raise VersionNotGreater(twin.id, int(current))
        if outcome in (b"not yours", "not yours"):
            raise IdNotYours(f"twin id {twin.id} does not belong to this account: claim an id for it first")
        self.stir()
        return outcome in (b"created", "created")

    async def store_prekey(self, twin_id: int, prekey: bytes) -> None:
        """Show a prekey in its twin's record, if it supersedes the one there: anybody can repeat an old one.

        Raises:
            InvalidSignature: no key of the twin has signed it.
            IdNotYours: there is no such twin.
        """
        if (change := await self._with_prekey(twin_id, prekey)) is not None:
            names = [keys.REGISTRY_RECORDS, keys.REGISTRY_CHANGES, keys.REGISTRY_LAST_CHANGE]
            await answer_of(self._replace_script(keys=names, args=[twin_id, *change]))
            self.stir()

    async def _with_prekey(self, twin_id: int, prekey: bytes) -> tuple[bytes, bytes] | None:
        """The stored record, and what it becomes; `None` if it stays."""
        stored, now_s = await self.record(twin_id), int(self._clock())
        record = _read(stored, twin_id)
        if stored is None or record is None:
            raise IdNotYours(f"twin {twin_id} has no record here")
        new = read_prekey(prekey, record.twin, None, now_s)
        with suppress(InvalidSignature):
            if not supersedes(new, read_prekey(record.twin.prekey, record.twin, None, now_s), now_s):
                return None
        return stored, orjson.dumps(record.with_prekey(prekey).to_json())

    async def by_other_key(self, key: bytes) -> SignedTwin | None:
        """The record that lists this as working key or former root, or has listed it lately."""
        twin_id = await answer_of(self._redis.hget(keys.REGISTRY_KEYS, key.hex()))
        return None if twin_id is None else await self.signed(int(twin_id))

    async def id_of_signer(self, key: bytes) -> int | None:
        """The id of an account, or of a working key that counts now."""
        if (twin_id := await self.id_of(key)) is not None:
            return twin_id
        record = await self.by_other_key(key)
        return record.twin.id if record and key in record.twin.signers(int(self._clock())) else None

    async def catch_up(self) -> None:
        """Wait until reads see everything that was confirmed before, anywhere. With one store they always do."""

    def stir(self) -> None:
        """Wake those who wait for `next_change`."""
        happened, self.next_change = self.next_change, asyncio.Event()
        happened.set()

    async def signed(self, twin_id: int) -> SignedTwin | None:
        """The record of a twin with its signature."""
        return _read(await self.record(twin_id), twin_id)

    async def signed_by_account(self, account: bytes) -> SignedTwin | None:
        """The record of an account with its signature."""
        twin_id = await self.id_of(account)
        return None if twin_id is None else await self.signed(twin_id)

    async def id_of(self, account: bytes) -> int | None:
        """The id of an account, with a record or without."""
        twin_id = await answer_of(self._redis.hget(keys.REGISTRY_ACCOUNTS, account.hex()))
        return None if twin_id is None else int(twin_id)

    async def record(self, twin_id: int) -> bytes | None:
        """The record of a twin with its signature, as JSON. What only passes records on need not read them."""
        stored: bytes | None = await answer_of(self._redis.hget(keys.REGISTRY_RECORDS, str(twin_id)))
        return stored

    async def many(self, twin_ids: Sequence[int]) -> list[SignedTwin]:
        """The records of those twins that have one, in the order asked for."""
        return _read_all(await self.records(twin_ids))

    async def listed(self, after: int, limit: int) -> list[int]:
        return [record.twin.id for record in await self.page(after, limit)]

    async def page(self, after: int, limit: int) -> list[SignedTwin]:
        """Up to `limit` records of twins with an id greater than `after`, by id."""
        records, _ = await self.record_page(after, limit)
        return _read_all(records)

    async def records(self, twin_ids: Sequence[int]) -> list[bytes]:
        """The records of those twins that have one, as JSON, in the order asked for."""
        if not twin_ids:
            return []
        stored = await answer_of(self._redis.hmget(keys.REGISTRY_RECORDS, [str(twin_id) for twin_id in twin_ids]))
        return [record for record in stored if record is not None]

    async def record_page(self, after: int, limit: int) -> tuple[list[bytes], int | None]:
        """Up to `limit` records of twins with an id greater than `after`, as JSON, by id; and after which id more may
        follow."""
        ids = await answer_of(self._redis.zrangebyscore(keys.REGISTRY_IDS, f"({after}", "+inf", start=0, num=limit))
        return await self.records([int(twin_id) for twin_id in ids]), int(ids[-1]) if len(ids) == limit else None

    # --- for the operator ---------------------------------------------------------------------------------------------

    async def delete(self, twin_id: int) -> bool:
        """Delete the record of a twin and free its account; whether there was one. The id is not given again."""
        deleted = await answer_of(
            self._delete_script(
                keys=[
                    keys.REGISTRY_ACCOUNTS,
                    keys.REGISTRY_RECORDS,
                    keys.REGISTRY_IDS,
                    keys.REGISTRY_CHANGES,
                    keys.REGISTRY_KEYS,
                ],
                args=[twin_id],
            )
        )
        return bool(deleted)

    async def changes(self, after: int | None, limit: int) -> Changes:
        """Up to `limit` twins that changed after a number, oldest change first.

        Args:
            after: `next` of the previous piece; 0 for all twins; `None` to learn the number of now.
            limit: how many at most.
        """
        pipe = self._redis.pipeline(transaction=False)
        pipe.set(keys.REGISTRY_FEED, secrets.token_hex(8), nx=True)
        pipe.get(keys.REGISTRY_FEED)
        pipe.get(keys.REGISTRY_LAST_CHANGE)
        if after is not None:
            pipe.zrangebyscore(keys.REGISTRY_CHANGES, f"({after}", "+inf", start=0, num=limit, withscores=True)
        _, feed, last, *found = await answer_of(pipe.execute())
        name, last_change = feed.decode() if isinstance(feed, bytes) else str(feed), int(last or 0)
        if after is None:
            return Changes(name, last_change, [])
        if after > last_change:
            return Changes(f"{name}-restored", after, [], restored=True)
        numbered = found[0]
        records = await self.records([int(twin_id) for twin_id, _ in numbered])
        return Changes(name, int(numbered[-1][1]) if numbered else after, records)


async def until_happened(timeout_s: float, happened: asyncio.Event) -> None:
    """Wait for an event, or for so long."""
    try:
        async with asyncio.timeout(timeout_s):
            await happened.wait()
    except TimeoutError:
        return


async def answer_of(call: object) -> Any:
    """Wait for a command; failures of the store become the contract's.

    redis-py types its commands for the synchronous client, too (`Awaitable[X] | X`); here they are always awaitable.

    It sends through `asyncio.wait_for`, which on Python 3.11 loses a cancellation that arrives just as the sending ends
    (CPython issue 86296). The command then succeeds, and a cancelled `watch` would go on for ever. The task still
    counts the cancellation, so it is repeated here.
    """
    task = asyncio.current_task()
    before = task.cancelling() if task else 0
    try:
        return await cast(Awaitable[Any], call)
    except (*STORE_ERRORS, TimeoutError) as error:
        raise RegistryUnavailable(f"the registry's store does not answer: {error}") from error
    finally:
        if task and task.cancelling() > before:
            raise asyncio.CancelledError


def _read(stored: bytes | None, twin_id: int) -> SignedTwin | None:
    if stored is None:
        return None
    try:
        return SignedTwin.from_json(orjson.loads(stored))
    except (orjson.JSONDecodeError, BadRequest) as error:
        raise RegistryUnavailable(f"the stored record of twin {twin_id} cannot be read: {error}") from error


def _read_all(stored: Sequence[bytes]) -> list[SignedTwin]:
    try:
        return [SignedTwin.from_json(orjson.loads(record)) for record in stored]
    except (orjson.JSONDecodeError, BadRequest) as error:
        raise RegistryUnavailable(f"a stored record cannot be read: {error}") from error

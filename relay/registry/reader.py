"""Reads the hosted twin registry from Redis or Valkey, and watches it for changes. `store` adds the writes."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any

import orjson

from relay.registry.changes import Changes, read_changes, read_records
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.logs import event, get_logger

WATCH_POLL_S = 1.0
"""Interval at which `watch` polls Redis for registry changes by other processes.

Changes by this process are seen immediately.
"""

_WATCH_BATCH = 500
_LOG = get_logger("relay.registry")


class RegistryReader:
    """The reads of `RegistryStore`. Any method may raise `RegistryUnavailable`.

    Attributes:
        next_change: set when a record or the directory changes, and then replaced by a new event. Changes by other
            processes are detected while `watch` runs.
        watched: whether `watch` is running, and its last read succeeded.
    """

    _STANDALONE = True

    def __init__(self, redis: Store, clock: Callable[[], float], watch_poll_s: float) -> None:
        self._redis: Any = redis  # the plain and cluster clients have needlessly different types
        self._clock = clock
        self._watch_poll_s = watch_poll_s
        self.next_change = asyncio.Event()
        self.watched = False

    async def get(self, twin_id: int) -> Twin | None:
        record = await self.signed(twin_id)
        return None if record is None else record.twin

    async def get_by_account(self, account: bytes) -> Twin | None:
        record = await self.signed_by_account(account)
        return None if record is None else record.twin

    async def watch(self) -> AsyncIterator[Twin]:
        try:
            async for twin in self._watch():
                yield twin
        finally:
            self.watched = False

    async def _watch(self) -> AsyncIterator[Twin]:
        feed = ""
        after = None
        latest = 0
        failed = False
        while True:
            await self._check_member()
            next_change = self.next_change
            try:
                changes = await self.changes(after, _WATCH_BATCH, excluded=True)
            except RegistryUnavailable as error:
                if not failed:
                    event(_LOG, logging.WARNING, "changes of twins cannot be read", reason=error.detail)
                failed = True
                self.watched = False
                await asyncio.sleep(self._watch_poll_s)
                continue
            failed = False
            if not self.watched:
                self.watched = True
                self.stir()  # other processes may have changed records meanwhile
            if feed not in ("", changes.feed):
                feed = changes.feed
                after = 0
                self.stir()  # long-polling gateways then write their records again
                continue
            has_changed = changes.records or changes.excluded or changes.latest > latest  # the last: a directory entry
            feed = changes.feed
            after = changes.next
            latest = changes.latest or changes.next
            if has_changed and not next_change.is_set():
                self.stir()
            for record in changes.twins:
                yield record.twin
            if not changes.more:
                await until_happened(self._watch_poll_s, next_change)

    async def close(self) -> None:
        """Do nothing: the caller owns the Redis client."""

    async def id_of_name(self, name: str) -> int | None:
        """Return the id of the twin that has registered a site name, or `None`."""
        twin_id = await answer_of(self._redis.hget(keys.REGISTRY_NAMES, name))
        return None if twin_id is None else int(twin_id)

    async def signed_names(self, twin_ids: Sequence[int]) -> dict[int, SignedName]:
        """Return the signed site names of those of the twins that have one, by twin id."""
        if not twin_ids:
            return {}
        stored = await answer_of(self._redis.hmget(keys.REGISTRY_NAMES, [str(twin_id) for twin_id in twin_ids]))
        try:
            names = [SignedName.from_json(orjson.loads(one)) for one in stored if one is not None]
        except (orjson.JSONDecodeError, BadRequest) as error:
            raise RegistryUnavailable(f"a stored name cannot be read: {error}") from error
        return {signed.twin_id: signed for signed in names}

    async def by_other_key(self, key: bytes) -> SignedTwin | None:
        """Find a twin's record by one of its secondary keys, or return `None`.

        A secondary key is a working key that the twin has or recently had, or a former root key of the twin.
        """
        twin_id = await answer_of(self._redis.hget(keys.REGISTRY_KEYS, key.hex()))
        return None if twin_id is None else await self.signed(int(twin_id))

    async def id_of_signer(self, key: bytes) -> int | None:
        """Return the id of the twin for which `key` may sign, or `None`.

        The key can be the twin's account key, or a working key that is currently valid.
        """
        if (twin_id := await self.id_of(key)) is not None:
            return twin_id
        record = await self.by_other_key(key)
        return record.twin.id if record and key in record.twin.signers(int(self._clock())) else None

    async def catch_up(self) -> None:
        """Wait until reads see all acknowledged writes.

        A standalone registry is always up to date, so this returns at once. The replicated registry overrides it.
        """

    @property
    def is_cut_off(self) -> bool:
        """Whether this is a replica that does not learn of changes now. `watch` keeps it up to date."""
        return False

    async def _check_member(self) -> None:
        """Update `is_cut_off`."""

    def stir(self) -> None:
        """Signal that the registry has changed, by waking all tasks that wait for `next_change`."""
        happened, self.next_change = self.next_change, asyncio.Event()
        happened.set()

    async def signed(self, twin_id: int) -> SignedTwin | None:
        """Return the signed record of a twin, or `None`."""
        return read_stored(await self.record(twin_id), twin_id)

    async def signed_by_account(self, account: bytes) -> SignedTwin | None:
        """Return the signed record of an account's twin, or `None`."""
        twin_id = await self.id_of(account)
        return None if twin_id is None else await self.signed(twin_id)

    async def id_of(self, account: bytes) -> int | None:
        """Return the twin id of an account, even if it has no record yet, or `None`."""
        twin_id = await answer_of(self._redis.hget(keys.REGISTRY_ACCOUNTS, account.hex()))
        return None if twin_id is None else int(twin_id)

    async def record(self, twin_id: int) -> bytes | None:
        """Return the signed record of a twin as unparsed JSON, or `None`."""
        stored: bytes | None = await answer_of(self._redis.hget(keys.REGISTRY_RECORDS, str(twin_id)))
        return stored

    async def many(self, twin_ids: Sequence[int]) -> list[SignedTwin]:
        """Return the signed records of the given twins, in order, skipping twins that have none."""
        return read_records(await self.records(twin_ids))

    async def listed(self, after: int, limit: int) -> list[int]:
        return [record.twin.id for record in await self.page(after, limit)]

    async def page(self, after: int, limit: int) -> list[SignedTwin]:
        """Return up to `limit` records of twins with an id greater than `after`, sorted by id."""
        records, _ = await self.record_page(after, limit)
        return read_records(records)

    async def records(self, twin_ids: Sequence[int]) -> list[bytes]:
        """Return the records of the given twins as JSON, in order, skipping twins that have none."""
        if not twin_ids:
            return []
        stored = await answer_of(self._redis.hmget(keys.REGISTRY_RECORDS, [str(twin_id) for twin_id in twin_ids]))
        return [record for record in stored if record is not None]

    async def record_page(self, after: int, limit: int) -> tuple[list[bytes], int | None]:
        """Return up to `limit` JSON records with an id greater than `after`, and the next page's cursor or `None`."""
        ids = await answer_of(self._redis.zrangebyscore(keys.REGISTRY_IDS, f"({after}", "+inf", start=0, num=limit))
        return await self.records([int(twin_id) for twin_id in ids]), int(ids[-1]) if len(ids) == limit else None

    async def former_holders(self, name: str) -> list[int]:
        """Return the twins that are known to have given up a site name; see `keys.REGISTRY_FORMER_NAMES`."""
        stored = await answer_of(self._redis.hgetall(keys.REGISTRY_FORMER_NAMES))
        return sorted(int(twin_id) for twin_id, names in stored.items() if name.encode() in names.split())

    async def changes(self, after: int | None, limit: int, *, excluded: bool = False) -> Changes:
        """Return the twins that changed after change number `after`, oldest change first.

        Args:
            after: `next` of the previous page; 0 for all twins; `None` to get only the current number.
            limit: the maximum number of twins.
            excluded: whether to include the twins that were deleted, suspended or let in again.
        """
        return await read_changes(self._redis, after, limit, excluded=excluded and self._STANDALONE)

    async def prekey_marks(self, twin_ids: Sequence[int]) -> list[bytes | None]:
        """Return each twin's entry in `keys.PREKEY_MARKS`, for `changes.is_routine`."""
        return list(await answer_of(self._redis.hmget(keys.PREKEY_MARKS, twin_ids))) if twin_ids else []


async def until_happened(timeout_s: float, happened: asyncio.Event) -> None:
    """Wait until the event is set or `timeout_s` has passed, without raising on timeout."""
    try:
        async with asyncio.timeout(timeout_s):
            await happened.wait()
    except TimeoutError:
        return


def read_stored(stored: bytes | None, twin_id: int) -> SignedTwin | None:
    """Parse a twin's stored record, if there is one, or raise `RegistryUnavailable`."""
    if stored is None:
        return None
    try:
        return SignedTwin.from_json(orjson.loads(stored))
    except (orjson.JSONDecodeError, BadRequest) as error:
        raise RegistryUnavailable(f"the stored record of twin {twin_id} cannot be read: {error}") from error

"""Migrates a relay's existing twins into the replicated registry (the px log), keeping their ids.

This is needed when the relay's Redis holds twins that the log lacks. That happens after a switch from a standalone
registry, or if the px cluster lost twins in a recovery.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any

import orjson

from relay.registry.replicated import entries
from relay.registry.replicated.replica import DATA_KEYS, EARLIER, PIECE, RegistryReplica, pages
from relay.registry.store import RegistryStore
from relay.store import keys
from relay.store.answers import answer_of
from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.ss58 import encode_account
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("relay.registry")


async def bring_in_earlier(
    redis: Any,
    submit: Callable[[bytes], Awaitable[int]],
    apply_all: Callable[[], Awaitable[None]],
    *,
    copy: RegistryReplica | None = None,
) -> None:
    """Copy the twins of this relay's former standalone registry into the replicated log (px).

    The twins are read from the Redis keys with the suffix `EARLIER`, which are then deleted. Only twins that the
    up-to-date replica lacks are submitted. An interrupted run can safely be repeated.

    Args:
        redis: the Redis client.
        submit: commits an entry to the log; entries keep the order of the calls.
        apply_all: applies all committed entries to the replica.
        copy: the replica, which may have further data to submit.
    """

    async def commit(some: Iterable[entries.Entry]) -> None:
        await asyncio.gather(*(submit(entries.encode(entry)) for entry in some))

    async def commit_and_apply(some: Sequence[bytes]) -> None:
        await asyncio.gather(*map(submit, some))
        await apply_all()

    if copy is not None:
        await copy.resubmit_directory(commit_and_apply)
    now_s = time.time()
    lacking = await _lacking_accounts(redis)
    adopted = [entries.Adopt(twin_id, account, now_s) for twin_id, account in lacking]
    last_id = int(await answer_of(redis.get(keys.REGISTRY_LAST_ID + EARLIER)) or 0)
    if last_id > int(await answer_of(redis.get(keys.REGISTRY_LAST_ID)) or 0):
        adopted.append(entries.Adopt(last_id, None, now_s))
    if lacking:
        event(_LOG, logging.INFO, "migrating local twins into the replicated registry", twins=len(lacking))
    for at in range(0, len(adopted), PIECE):
        await commit(adopted[at : at + PIECE])
    async for page in pages(redis.hscan, keys.REGISTRY_RECORDS + EARLIER):
        records = [record for twin_id, stored in page if (record := _readable(twin_id, stored))]
        copied = await RegistryStore(redis).many([record.twin.id for record in records])
        versions = {record.twin.id: record.twin.version for record in copied}
        newer = [record for record in records if record.twin.version > versions.get(record.twin.id, 0)]
        await commit(entries.Update(record, True, now_s, TWIN_ID_MAX) for record in newer)
        await apply_all()
    await apply_all()
    if copy is not None:
        await copy.resubmit_names(commit_and_apply)
    for twin_id, account in await _lacking_accounts(redis):
        text = "an account has not kept its id in the replicated registry"
        event(_LOG, logging.WARNING, text, twin=twin_id, account=encode_account(account))
    await answer_of(redis.unlink(*(key + EARLIER for key in (DATA_KEYS if copy is None else copy.data_keys))))


async def _lacking_accounts(redis: Any) -> list[tuple[int, bytes]]:
    """Return the twins of the earlier registry that still need migrating, as (twin id, account) pairs sorted by id.

    The earlier registry is the data that Redis held before it became a replica. A twin needs migrating if the replica
    lacks its account, or maps that account to another id.
    """
    lacking = []
    async for page in pages(redis.hscan, keys.REGISTRY_ACCOUNTS + EARLIER):
        copied = await answer_of(redis.hmget(keys.REGISTRY_ACCOUNTS, [account for account, _ in page]))
        for (account, twin_id), now in zip(page, copied, strict=True):
            if twin_id != now:
                lacking.append((int(twin_id), bytes.fromhex(account.decode())))
    return sorted(lacking)


def _readable(twin_id: bytes, stored: bytes) -> SignedTwin | None:
    try:
        return SignedTwin.from_json(orjson.loads(stored))
    except (orjson.JSONDecodeError, BadRequest) as error:
        event(_LOG, logging.WARNING, "skipped a corrupt record", twin=twin_id.decode(), reason=str(error))
        return None

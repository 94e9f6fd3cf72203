"""Purging of the data chunks of replaced and deleted objects in the local replica of a NATS object store.

At the publishing site a NATS client purges them, and a purge is not a message, so it is not replicated.
"""

from collections.abc import Collection, Mapping
from contextlib import aclosing
from typing import Any

from rmb_peer.bridges.core.headers import value_of
from rmb_peer.bridges.core.records import PUBLIC_KEY, Record, from_stored
from rmb_peer.bridges.core.stores import allows_rollup, bucket_prefix, object_info
from rmb_peer.bridges.core.subjects import matches
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.scan import scan
from rmb_peer.bridges.nats.stamps import message_at


async def free_replaced(
    connection: NatsConnection,
    stream: str,
    config: Mapping[str, Any],
    filter_: str,
    subject: str,
    record: Record,
    earlier_keys: Collection[bytes] = (),
) -> None:
    """Purge the chunks of a NATS object's previous version.

    `record` is the metadata message that replaces or deletes that version. Only chunks that match the subscription's
    `filter_` are purged, and only if its author wrote that version, possibly with one of its `earlier_keys`.

    Call this after all earlier messages are stored, and before `record` is published. Publishing `record` deletes the
    previous metadata. In this order a crash leaves no chunks behind, and the call is idempotent.

    Raises:
        NatsUnavailable, JetStreamRefused, StreamGone: the target cannot be read or purged.
    """
    new = object_info(record.payload)
    if new is None or not allows_rollup(config) or config.get("deny_purge"):
        return
    if (message := await message_at(connection, stream, subject)) is None:
        return
    old = object_info(message.payload)
    is_own = value_of(message.headers, PUBLIC_KEY) in [key.hex().encode() for key in (record.author, *earlier_keys)]
    if old is None or not is_own or (old.nuid == new.nuid and not new.is_deleted):
        return
    stored = from_stored(subject, message.headers, message.payload)  # rhio's copies name only their author
    if stored is not None and _is_duplicate(record, stored[0]):
        return
    prefix = bucket_prefix(subject)
    chunks = f"{prefix}.C.{old.nuid}"
    if matches(filter_, chunks) and not await _is_renamed(connection, stream, prefix, old.nuid, message.sequence):
        await connection.api(f"STREAM.PURGE.{stream}", {"filter": chunks})


def _is_duplicate(record: Record, previous: Record) -> bool:
    return record.timestamp_ns <= previous.timestamp_ns and record.sequence <= previous.sequence


async def _is_renamed(connection: NatsConnection, stream: str, prefix: str, nuid: str, after: int) -> bool:
    """Return whether an object in a NATS object store was renamed, so that its data chunks are still in use.

    Look for a metadata message after the sequence `after` that refers to the same chunk id, `nuid`. `prefix` is the
    object store's subject prefix.
    """
    needle = nuid.encode()
    async with aclosing(scan(connection, stream, f"{prefix}.M.>", after, headers_only=False)) as messages:
        async for message in messages:
            if needle in message.payload and object_info(message.payload) == (nuid, False):
                return True
    return False

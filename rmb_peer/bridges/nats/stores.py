"""Purging of the data chunks of replaced and deleted objects in the local replica of a NATS object store.

At the publishing site a NATS client purges them, and a purge is not a message, so it is not replicated.
"""

import asyncio
from collections.abc import Collection, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakKeyDictionary

from rmb_peer.bridges.core.headers import value_of
from rmb_peer.bridges.core.records import PUBLIC_KEY, Record, from_stored
from rmb_peer.bridges.core.stores import allows_rollup, bucket_prefix, object_info
from rmb_peer.bridges.core.subjects import matches
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.scan import scan
from rmb_peer.bridges.nats.stamps import message_at


@dataclass
class _Index:
    """The last metadata sequence of each chunk id in one store, so that a replacement reads only what is new.

    Attributes:
        end: sequence and timestamp of the last message read. While it is there, no restore has reused a sequence.
        size_max: the size at which the index is built again, to forget the versions that are gone.
    """

    sequences: dict[str, int] = field(default_factory=dict)
    end: tuple[int, int] = (0, 0)
    size_max: int = 0
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def last_use(self, connection: NatsConnection, stream: str, filter_: str, nuid: str) -> int | None:
        """Read the new metadata, and return the last sequence that has named the chunks `nuid`."""
        async with self.lock:
            last = (
                await message_at(connection, stream, self.end[0]) if 0 < len(self.sequences) < self.size_max else None
            )
            if is_outdated := last is None or (last.sequence, last.timestamp_ns) != self.end:
                self.sequences = {}
                self.end = (0, 0)
            async with aclosing(scan(connection, stream, filter_, self.end[0], headers_only=False)) as messages:
                async for message in messages:
                    self.end = (message.sequence, message.timestamp_ns)
                    if info := object_info(message.payload):
                        self.sequences[info.nuid] = message.sequence
            if is_outdated:
                self.size_max = 2 * len(self.sequences) + 100
            return self.sequences.get(nuid)


_INDEXES: WeakKeyDictionary[NatsConnection, dict[tuple[str, str], _Index]] = WeakKeyDictionary()
"""The index of each stream and subject prefix, which all subscriptions share."""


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
    filter_ = f"{prefix}.M.>"
    if await message_at(connection, stream, filter_, after=after) is None:
        return False  # the index must not end at a message that is about to be replaced
    index = _INDEXES.setdefault(connection, {}).setdefault((stream, prefix), _Index())
    if await index.last_use(connection, stream, filter_, nuid) == after:
        return False
    async with aclosing(scan(connection, stream, filter_, after, headers_only=False)) as messages:
        async for message in messages:
            if object_info(message.payload) == (nuid, False):
                return True
    return False

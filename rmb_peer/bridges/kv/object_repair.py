"""One comparison of an object store's copy with its source (spec bridge 5.4).

The metadata is compared like the keys of a KV bucket. Chunks are counted, and their order is checked once. The source
is asked about those that do not fit.
"""

import json
from collections import Counter
from dataclasses import dataclass, field
from typing import NamedTuple

from rmb_peer.bridges.core.key_lists import Held, KeyPage, Revision
from rmb_peer.bridges.core.stores import chunk_count, object_info, store_prefix
from rmb_peer.bridges.kv.key_repair import KeyRepair
from rmb_peer.bridges.nats.cursor import StreamMessage
from rmb_peer.bridges.nats.keys import delete_key, latest_in, out_of_order
from rmb_peer.bridges.nats.stamps import find_message
from rmb_peer.bridges.nats.stream import stream_facts, subject_counts

CHUNKS_MAX = 500_000
"""Maximum number of chunks of an object that is fetched again."""


class _Object(NamedTuple):
    nuid: str
    chunks: int
    held: Held


@dataclass
class ObjectRepair(KeyRepair):
    """Compares an object store. `filters` selects its metadata.

    Attributes:
        needs_room: the copy is full, so versions that the source has replaced go before their successors arrive.
        last_named: when each chunk id last got a name, which may have been replaced since.
    """

    needs_room: bool = False
    _objects: dict[str, _Object] = field(default_factory=dict)
    last_named: dict[str, int] = field(default_factory=dict)

    async def run(self) -> None:
        """Repair the metadata, purge unused chunks, and fetch missing ones."""
        source = await self._compare()
        if self.repaired:
            await self._read_copy()
        position = self.progress.position.sequence
        for key in self._objects.keys() & source.keys() if self.needs_room else ():
            nuid, _, held = self._objects[key]
            if (
                held.time_ns is not None
                and source[key].sequence > position
                and not await self._chunks_at_source(nuid, 1)
            ):
                await self._purge(key, held)
                del self._objects[key]
        names = Counter(entry.nuid for entry in self._objects.values())
        self.unsettled = {nuid for nuid, count in names.items() if count > 1}
        counts = await subject_counts(self.target.connection, self.bucket, self._local_chunks("*"))
        for nuid in {subject.rpartition(".")[2] for subject in counts} - names.keys():
            if (last := await self._last_chunk(nuid)).time_ns is not None and not await self._chunks_at_source(nuid, 1):
                await self._purge(self._local_chunks(nuid), last)
        end = (await stream_facts(self.target.connection, self.bucket)).last
        checked = min(end, self.progress.chunks_checked)
        mixed = await out_of_order(self.target.connection, self.bucket, self._local_chunks("*"), checked)
        for key in {entry.nuid: key for key, entry in self._objects.items()}.values():  # two names can share chunks
            nuid, chunks, held = self._objects[key]
            subject = self._local_chunks(nuid)
            count = counts.get(subject, 0)
            is_current = key in source and source[key].time_ns == held.time_ns and source[key].sequence <= position
            if is_current and chunks and (count != chunks or subject in mixed):
                if await self._fetch(nuid, chunks, count, is_mixed=subject in mixed):
                    mixed.pop(subject, None)
                else:
                    self.differing.append(key)
        self.progress.chunks_checked = min(mixed.values(), default=end + 1) - 1

    async def _read_copy(self) -> dict[str, Held]:
        self._objects = {}
        filter_ = self.subscription.target_of(self.filters[0])
        return await latest_in(self.target.connection, self.bucket, filter_, self._note, headers_only=False)

    def _note(self, message: StreamMessage) -> Held:
        held = self._held(message)
        self._objects.pop(message.subject, None)
        if info := object_info(message.payload):
            if held.time_ns:
                self.last_named[info.nuid] = max(held.time_ns, self.last_named.get(info.nuid, 0))
            if not info.is_deleted:
                self._objects[message.subject] = _Object(info.nuid, chunk_count(message.payload), held)
        return held._replace(is_deleted=message.subject not in self._objects)

    async def _was_removed(self, key: str, held: Held, end: KeyPage, gap: int) -> bool:
        """Accept only a rename as evidence: after a restore of the source, this may be the object's last copy."""
        return self.last_named[self._objects[key].nuid] != held.time_ns

    async def _delete(self, key: str, held: Held) -> None:
        connection = self.target.connection
        if message := await find_message(connection, self.bucket, held.sequence):
            info = json.loads(message.payload) | {"deleted": True, "size": 0, "chunks": 0, "digest": ""}
            await delete_key(connection, self.bucket, key, held.sequence, self.subscription.author, json.dumps(info))

    def _key_of(self, subject: str) -> str | None:
        return self.subscription.target_of(subject) if self.subscription.takes(subject) else None

    def _local_chunks(self, nuid: str) -> str:
        return self.subscription.target_of(f"{store_prefix(self.stream)}.C.{nuid}")

    async def _last_chunk(self, nuid: str) -> Held:
        message = await find_message(self.target.connection, self.bucket, self._local_chunks(nuid))
        return Held(0, 0, True) if message is None else self._held(message)

    async def _chunks_at_source(self, nuid: str, enough: int) -> list[Revision]:
        filters = (f"{store_prefix(self.stream)}.C.{nuid}",)
        revisions: list[Revision] = []
        while True:
            page = await self._page(filters, revisions[-1].sequence if revisions else 0)
            revisions += page.revisions
            if not page.more or len(revisions) >= enough:
                return revisions

    async def _purge(self, subject: str, last: Held) -> None:
        await self.target.connection.api(f"STREAM.PURGE.{self.bucket}", {"filter": subject, "seq": last.sequence + 1})

    async def _fetch(self, nuid: str, chunks: int, count: int, *, is_mixed: bool) -> bool:
        """Complete or replace the `count` chunks that the copy has of an object. Return whether that was possible."""
        subject = self._local_chunks(nuid)
        last = await self._last_chunk(nuid)
        revisions = await self._chunks_at_source(nuid, CHUNKS_MAX)
        if last.time_ns is None or len(revisions) != chunks:
            return False
        if is_mixed or count > chunks or (count and revisions[count - 1].time_ns != last.time_ns):
            await self._purge(subject, last)
            count = 0
        attempt = (await stream_facts(self.target.connection, self.bucket)).last
        for revision in revisions[count:]:
            if self._key_of(revision.subject) != subject or not await self._write_again(subject, revision, attempt):
                return False
        self.repaired += 1
        return True

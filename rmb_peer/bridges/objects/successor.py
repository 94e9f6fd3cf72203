"""A bucket subscription of a bridge that takes over from another process, whose database it does not have.

The local bucket may hold objects that the other process stored, replaced or deleted. Before a change is recorded, the
database is corrected for its key from the bucket and its sidecar. The usual rules then apply: nothing is fetched again,
and `overwrite`, `deletes` and `max-delete` treat these objects as the subscription's own.
"""

import asyncio
import json
import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from rmb_peer.bridges.core.changes import GONE, Change
from rmb_peer.bridges.core.object_safety import unsafe_key
from rmb_peer.bridges.core.sidecars import META_BYTES_MAX, PREFIX, Meta, meta_key
from rmb_peer.bridges.objects.failures import STARTING
from rmb_peer.bridges.objects.repair_default import EARLIER_RELEASE
from rmb_peer.bridges.objects.subscriber import BucketFollower
from rmb_peer.bridges.objects.subscriber_db import HELD, WANTED, PendingObject
from rmb_peer.bridges.s3.headers import has_headers
from rmb_peer.bridges.s3.store import Headers, ObjectChanged, ObjectGone, StoreError
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.tasks import TaskGroup

LOOKUPS = 16
"""Number of objects that are looked up in the local bucket concurrently."""

READY_EVERY_S = 0.05

_LOG = get_logger("bridge")

_SET_MISSING = (
    "UPDATE objects SET held_root = NULL, held_etag = NULL, held_size = 0, state = iif(state = :held, :wanted, state)"
    " WHERE subscription = :id AND key = :key"
)
_SET_COPY = (
    "UPDATE objects SET held_root = :root, held_etag = :etag, held_size = :size, needs_sidecar = :needs_sidecar,"
    " state = iif(root = :root AND headers = :headers, :held, iif(state = :held, :wanted, state)), reason = ''"
    " WHERE subscription = :id AND key = :key"
)
_ADD = (
    "INSERT OR IGNORE INTO objects (subscription, key, number, round, size, root, headers, signature, state)"
    " VALUES (:id, :key, (SELECT coalesce(max(id), 0) + 1 FROM objects), 0, :size, :root, :headers, x'', :held)"
)
"""SQL that adds a row from no round of changes. Its change number only gives it a place in the queue."""

_SET_VERSION = (
    "UPDATE objects SET size = :size, root = :root, headers = :headers WHERE subscription = :id AND key = :key"
)


class _Copy(NamedTuple):
    """An object that another process has stored; `etag` is `None` if that process has deleted it."""

    key: str
    etag: str | None
    root: bytes = GONE
    size: int = 0
    headers: Headers = ()
    needs_sidecar: bool = False


_Object = Change | PendingObject | _Copy


class Successor(BucketFollower):
    """A bucket subscriber that adopts the work of the process that held the lease before."""

    async def run(self) -> None:
        """Replicate the bucket until cancelled.

        Work that is left in the database may be outdated. So it starts only after the publisher's later changes are
        recorded, or the publisher has failed to respond.
        """
        if self.notes.repair_origin == EARLIER_RELEASE:
            text = "only this process knows that the subscription does not repair: set `repair` for all standbys"
            event(_LOG, logging.WARNING, text, bucket=self.subscription.local)
        known = self.notes.number
        self.feed.before_recording = self._adopt_changes
        async with TaskGroup() as tasks:
            tasks.create_task(self._changes())
            if known:
                while not self.feed.has_reached_end and self.failures.feed in ("", STARTING):  # noqa: ASYNC110
                    await asyncio.sleep(READY_EVERY_S)
                await self._adopt_outstanding(known)
            self._start_workers(tasks)

    async def _adopt_changes(self, changes: Sequence[tuple[Change, bytes]], is_all: bool) -> None:
        if self.feed.has_caught_up:
            self.feed.before_recording = None
            return
        await self._correct([change for change, _ in changes], (_ADD, _SET_VERSION, _SET_COPY))
        if is_all and self.notes.is_comparing:
            await self._adopt_unlisted()

    async def _adopt_unlisted(self) -> None:
        """Record the other process's objects that the publisher has not listed, so that they count as deleted."""
        prefix = self.subscription.prefix
        async for page in self._store.pages(self.subscription.local, prefix, leave_out=PREFIX):
            etags = {key.removeprefix(prefix): version.etag for key, version in page.items()}
            rows = await asyncio.to_thread(self.notes.etags_of, list(etags))
            unknown = [_Copy(key, None) for key, etag in etags.items() if rows.get(key, (0, None))[1] != etag]
            await self._correct(unknown, (_ADD, _SET_COPY))

    async def _adopt_outstanding(self, known: int) -> None:
        after = ""
        while pending := await asyncio.to_thread(self.notes.outstanding, after):
            after = pending[-1].key
            await self._correct([one for one in pending if one.number <= known], (_SET_COPY,))

    async def _correct(self, objects: Sequence[_Object], statements: Sequence[str]) -> None:
        """Look up the keys of `objects` in the local bucket, and record what differs from the database."""
        safe = [one for one in objects if not unsafe_key(self.subscription.prefix, one.key)]
        rows = await asyncio.to_thread(self.notes.etags_of, [one.key for one in safe])
        for start in range(0, len(safe), LOOKUPS):
            lookups = (self._look_up(one, rows.get(one.key, (0, None))[1]) for one in safe[start : start + LOOKUPS])
            if copies := [copy for copy in await asyncio.gather(*lookups) if copy is not None]:
                await asyncio.to_thread(self._record, copies, statements)
                self.counts["taken over"] += sum(copy.etag is not None for copy in copies)

    async def _look_up(self, one: _Object, held_etag: str | None) -> _Copy | None:
        """Return what another process has done with the key of `one`; `None` if nothing, or if that is not certain."""
        try:
            return await self._compare(one, held_etag)
        except StoreError:
            with suppress(ObjectGone):  # raises unless the error concerns only this key, whose fetch will report it
                await self._store.head(self.subscription.local, meta_key(PREFIX))
            return None

    async def _compare(self, one: _Object, held_etag: str | None) -> _Copy | None:
        policy = self.subscription
        there = await self.local.head(one.key, tags=policy.write.tags)
        if there is None:
            return None if held_etag is None else _Copy(one.key, None)
        version, headers = there
        if version.etag == held_etag:
            return None
        if has_headers(headers, one.headers, tags=policy.write.tags):
            headers = one.headers
        with suppress(ObjectGone, ObjectChanged):
            _, _, data = await self._store.read_whole(policy.local, meta_key(policy.prefix + one.key), META_BYTES_MAX)
            meta = Meta.from_json(data)
            if meta is not None and (meta.bucket, meta.etag, meta.author) == (policy.remote, version.etag, self.author):
                return _Copy(one.key, version.etag, meta.root, meta.size, headers)
        may_adopt = policy.overwrite and one.root != GONE  # the sidecar is written last, so it may be missing
        if may_adopt and await self.local.has_content(one.key, version, one.root, one.size, store_tree=True):
            return _Copy(one.key, version.etag, one.root, one.size, headers, needs_sidecar=True)
        return None

    def _record(self, copies: Sequence[_Copy], statements: Sequence[str]) -> None:
        common = {"id": self.notes.id, "held": HELD, "wanted": WANTED}
        with self._database.change() as rows:
            for copy in copies:
                for statement in (_SET_MISSING,) if copy.etag is None else statements:
                    rows.execute(statement, common | copy._asdict() | {"headers": json.dumps(copy.headers)})

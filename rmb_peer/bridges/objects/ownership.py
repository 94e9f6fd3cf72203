"""Recognition of a subscription's own objects where its database does not know them.

The database lags behind the local bucket after a stop during a write, a restore, or a standby's turn. An object is the
subscription's own if it has the ETag or the content that its sidecar, its mark, the database or an intended write
names. The database is corrected for a key before its change is recorded, so `overwrite`, `deletes` and `max-delete`
apply.
"""

import asyncio
import json
import logging
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from rmb_peer.bridges.core.changes import GONE, Change
from rmb_peer.bridges.core.copy_marks import has_room, mark, marked_root
from rmb_peer.bridges.core.sidecars import META_BYTES_MAX, META_TYPE, PREFIX, Meta, meta_key
from rmb_peer.bridges.objects.audit import KEYS_MAX, KeyFilter
from rmb_peer.bridges.objects.database import Database
from rmb_peer.bridges.objects.local import LocalObjects
from rmb_peer.bridges.objects.subscriber_db import HELD, IS_KEPT, WANTED, PendingObject, SubscribedBucket
from rmb_peer.bridges.s3 import trash_keys
from rmb_peer.bridges.s3.headers import Headers, has_headers
from rmb_peer.bridges.s3.store import AccessDenied, ObjectArchived, ObjectChanged, ObjectGone, StoreError, Version
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("bridge")

LOOKUPS = 16
"""Number of objects that are looked up in the local bucket concurrently."""

FOREIGN = "another object has its key here, and is not overwritten"

# Releases that do not know this table ignore it, so the format version stays the same.
_FORGET = "BEGIN DELETE FROM intents WHERE subscription = old.subscription AND key = old.key; END"
_INTENTS = (
    "CREATE TABLE IF NOT EXISTS intents"
    " (subscription INTEGER, key TEXT, root BLOB, size INTEGER, PRIMARY KEY (subscription, key, root)) WITHOUT ROWID",
    f"CREATE TRIGGER IF NOT EXISTS written AFTER UPDATE OF held_etag ON objects WHEN new.held_etag NOTNULL {_FORGET}",
    f"CREATE TRIGGER IF NOT EXISTS forgotten AFTER DELETE ON objects {_FORGET}",
)

_SET_MISSING = (
    "UPDATE objects SET held_root = NULL, held_etag = NULL, held_size = 0,"
    " state = CASE state WHEN :held THEN :wanted ELSE state END"
    " WHERE subscription = :id AND key = :key"
)
_SET_COPY = (
    "UPDATE objects SET held_root = :root, held_etag = :etag, held_size = :size, needs_sidecar = :needs_sidecar,"  # noqa: S608
    " state = CASE WHEN root = :root AND headers = :headers THEN :held WHEN state = :held THEN :wanted ELSE state END,"
    f" reason = CASE WHEN {IS_KEPT} THEN reason ELSE '' END"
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


class KeyInUse(StoreError):
    """Another writer's object has the key that was to be written."""


class _Copy(NamedTuple):
    """An object that the subscription has stored; `etag` is `None` if it is gone."""

    key: str
    etag: str | None
    root: bytes = GONE
    size: int = 0
    headers: Headers = ()
    needs_sidecar: bool = False


_Object = Change | PendingObject | _Copy


class Ownership:
    """Finds a subscription's own objects in the local bucket, and corrects its database.

    The coroutines raise `StoreError` if the bucket cannot be read.
    """

    def __init__(
        self, authors: Sequence[bytes], local: LocalObjects, database: Database, notes: SubscribedBucket,
        may_be_unknown: Callable[[str], bool], counts: Counter[str], *, may_write: bool, has_standbys: bool,
    ) -> None:  # fmt: skip
        """`may_be_unknown(key)` is false if a listing showed no unrecorded object there, which saves a lookup.

        `authors` are the publisher's current key, and then its earlier ones.
        With `may_write`, the hash tree of an object that is recognized by its content is written to the bucket.
        With `has_standbys`, a sidecar without `owned` counts too, since another process may have written it.
        """
        self._authors = authors
        self._local = local
        self._policy = local.wanted
        self._database = database
        self._notes = notes
        self._may_be_unknown = may_be_unknown
        self._counts = counts
        self._may_write = may_write
        self._has_standbys = has_standbys
        self._began_empty = not notes.number
        self._logged: set[str] = set()
        with database.change() as rows:
            for statement in _INTENTS:
                rows.execute(statement)

    def mark_for(self, one: PendingObject) -> Headers:
        """Return the metadata that marks the copy of `one` as the subscription's own; none if it needs a sidecar.

        A copy that is to outlive its source gets no mark, because only rewriting the object could remove that.
        """
        policy = self._policy
        if policy.wants_sidecars(one.size) or not policy.deletes or not has_room(one.headers):
            return ()
        return (mark(self._authors[0], policy.remote, one.key, one.root),)

    def intend(self, objects: Sequence[PendingObject]) -> None:
        """Record that `objects` are about to be written. Recording the result of a write removes its intent."""
        with self._database.change() as rows:
            rows.executemany(
                "INSERT OR IGNORE INTO intents VALUES (?, ?, ?, ?)",
                [(self._notes.id, one.key, one.root, one.size) for one in objects],
            )

    def written(self, key: str) -> list[tuple[bytes, int]]:
        """Return the root hash and size of the recorded copy at `key`, and of each write with an unknown result."""
        query = (
            "SELECT root, size FROM intents WHERE subscription = :id AND key = :key UNION"
            " SELECT held_root, held_size FROM objects WHERE subscription = :id AND key = :key AND held_root NOTNULL"
        )
        with self._database.look() as rows:
            return rows.execute(query, {"id": self._notes.id, "key": key}).fetchall()

    async def is_foreign(self, one: PendingObject) -> bool:
        """Return whether the key of `one` holds an object that the subscription is not known to have written."""
        try:
            await self.replaceable(one)
        except KeyInUse:
            return True
        return False

    async def replaceable(self, one: PendingObject) -> str | None:
        """Return the ETag of the own object at the key of `one`, or `None` if there is none; else raise `KeyInUse`."""
        there = await self.own_object(one)
        return there[0].etag if there else None

    async def own_object(self, one: PendingObject, *, tags: bool = False) -> tuple[Version, Headers] | None:
        """Like `replaceable`, but return the object's version and metadata, including its tags if `tags` is set."""
        there = await self._local.head(one.key, tags=tags)
        if there and there[0].etag != one.held_etag and not await self._recognize(one, *there):
            raise KeyInUse(FOREIGN)
        return there

    async def give_up(self, key: str) -> None:
        """Note in its sidecar that a copy outlives its source, so that no later comparison deletes it."""
        with suppress(AccessDenied):  # an archive may forbid every change to what it has stored
            there = await self._local.head(key)
            marked = self._marked(key, *there) if there else None
            if meta := marked or await self._sidecar(key):
                data = replace(meta, is_owned=False).to_json()
                await self._local.store.put(self._policy.local, meta_key(self._policy.prefix + key), data, META_TYPE)

    async def own_among(self, keys: Sequence[str]) -> list[tuple[str, str | None]]:
        """Return the key and ETag of each own object at `keys`, which the database lacks."""
        covered = [_Copy(key, None) for key in keys if not self._policy.refusal(key, 0)]
        own = []
        for start in range(0, len(covered), LOOKUPS):
            lookups = (self._look_up(one, None) for one in covered[start : start + LOOKUPS])
            own += [(copy.key, copy.etag) for copy in await asyncio.gather(*lookups) if copy is not None]
        return own

    async def adopt_changes(self, changes: Sequence[Change]) -> None:
        """Correct the database for the keys of `changes`, which the caller records next."""
        await self._correct(changes, (_ADD, _SET_VERSION, _SET_COPY))

    async def adopt_unlisted(self) -> None:
        """Record all own objects that the database lacks. Those that the publisher does not list count as deleted.

        Listings do not show marks, so each small object needs a lookup. A first copy into a shared bucket skips that.
        """
        policy = self._policy
        has_copied_before = not self._began_empty or self._counts["taken over"] > 0
        sidecars = KeyFilter()
        async for page in self._local.store.pages(policy.local, PREFIX, leave_out=trash_keys.FOLDER):
            for key in page:
                sidecars.add(key)
        async for page in self._local.store.pages(policy.local, policy.prefix, leave_out=PREFIX):
            etags = {
                key.removeprefix(policy.prefix): version.etag
                for key, version in page.items()
                if meta_key(key) in sidecars or (has_copied_before and not policy.wants_sidecars(version.size))
            }
            held = await asyncio.to_thread(self._held_etags, list(etags))
            await self._correct([_Copy(key, None) for key in etags if held.get(key) != etags[key]], (_ADD, _SET_COPY))

    async def adopt_outstanding(self, known: int) -> None:
        """Correct the database for the work that is left in it, up to the change number `known`."""
        after = ""
        while pending := await asyncio.to_thread(self._notes.outstanding, after):
            after = pending[-1].key
            await self._correct([one for one in pending if one.number <= known], (_SET_COPY,))

    def _held_etags(self, keys: Sequence[str]) -> dict[str, str | None]:
        return {key: etag for key, (_, etag) in self._notes.etags_of(keys).items()}

    async def _correct(self, objects: Sequence[_Object], statements: Sequence[str]) -> None:
        """Look up the keys of `objects` in the local bucket, and record what differs from the database."""
        covered = [one for one in objects if not self._policy.refusal(one.key, 0)]
        held = await asyncio.to_thread(self._held_etags, [one.key for one in covered])
        for start in range(0, len(covered), LOOKUPS):
            lookups = (self._look_up(one, held.get(one.key)) for one in covered[start : start + LOOKUPS])
            copies = [copy for copy in await asyncio.gather(*lookups) if copy is not None]
            if any(copy.etag is None for copy in copies):
                await self._require_bucket()
            if copies:
                await asyncio.to_thread(self._record, copies, held, statements)
                self._counts["taken over"] += sum(copy.etag is not None for copy in copies)

    async def _require_bucket(self) -> None:
        """Raise unless the bucket can be listed. The response to a HEAD does not tell an outage from a missing key."""
        async for _ in self._local.store.pages(self._policy.local, meta_key(PREFIX)):
            pass

    async def _look_up(self, one: _Object, held_etag: str | None) -> _Copy | None:
        """Return how the key of `one` differs from the database; `None` if it does not, or if that is not certain."""
        # A whole list also names unchanged objects. Whether those are fetched again is for `repair` to decide.
        is_expected = held_etag is not None and (one.root == GONE or not self._notes.is_comparing)
        if not is_expected and not self._may_be_unknown(one.key):
            return None
        try:
            there = await self._local.head(one.key, tags=self._policy.write.tags)
            if there is None:
                return _Copy(one.key, None) if is_expected else None
            return None if there[0].etag == held_etag else await self._compare(one, held_etag, *there)
        except (StoreError, OSError):
            await self._require_bucket()  # an error that concerns only this key is reported by its fetch
            return None

    async def _compare(self, one: _Object, held_etag: str | None, version: Version, headers: Headers) -> _Copy | None:
        policy = self._policy
        may_adopt = (
            policy.overwrite and held_etag is not None and one.root != GONE
        )  # a standby's sidecar may be missing
        return await self._recognize(one, version, headers, [(one.root, one.size)] if may_adopt else [])

    async def _sidecar(self, key: str) -> Meta | None:
        """Return the sidecar of `key`, if the subscription has written one."""
        policy = self._policy
        with suppress(ObjectGone, ObjectChanged, ObjectArchived, AccessDenied):
            _, _, data = await self._local.store.read_whole(policy.local, meta_key(policy.prefix + key), META_BYTES_MAX)
            meta = Meta.from_json(data)
            if meta is not None and meta.author in self._authors and (meta.bucket, meta.key) == (policy.remote, key):
                return meta
        return None

    def _marked(self, key: str, version: Version, headers: Headers) -> Meta | None:
        """Return the subscription's mark among `headers` as a sidecar. It names no ETag: the content may differ."""
        bucket = self._policy.remote
        root = marked_root(headers, self._authors, bucket, key)
        return Meta(root, version.size, key, bucket, True, self._authors[0], signature=b"", etag="") if root else None

    async def _recognize(
        self, one: _Object, version: Version, headers: Headers, contents: Sequence[tuple[bytes, int]] = ()
    ) -> _Copy | None:
        """Describe this version of `one` if it is the subscription's own, or has a hash and size in `contents`."""
        key = one.key
        marked = self._marked(key, version, headers)
        if has_headers(headers, one.headers, tags=self._policy.write.tags):
            headers = one.headers
        meta = await self._sidecar(key)
        if meta and meta.etag == version.etag:
            is_owned = self._has_standbys if meta.is_owned is None else meta.is_owned
            if is_owned or (meta.root == one.root and (self._policy.overwrite or meta.is_owned is None)):
                return _Copy(key, version.etag, meta.root, meta.size, headers, needs_sidecar=meta.is_owned is False)
            if meta.is_owned is None and one.root == GONE and self._policy.deletes:
                self._log_kept(key)
        elif meta and meta.is_owned:  # moving a bucket can change its ETags
            contents = [*contents, (meta.root, meta.size)]
        if marked and not (meta and meta.is_owned is False and meta.root == marked.root):
            contents = [*contents, (marked.root, marked.size)]
        for root, size in {*contents, *await asyncio.to_thread(self.written, key)}:
            if await self._local.has_content(key, version, root, size, store_tree=self._may_write):
                is_marked = meta is None and marked is not None and marked.root == root
                return _Copy(key, version.etag, root, size, headers, needs_sidecar=not is_marked)
        return None

    def _log_kept(self, key: str) -> None:
        if key not in self._logged and len(self._logged) < KEYS_MAX:
            self._logged.add(key)
            text = "kept an earlier release's copy of a deleted object: delete it unless you need it"
            event(_LOG, logging.WARNING, text, bucket=self._policy.local, key=printable(self._policy.prefix + key))

    def _record(self, copies: Sequence[_Copy], held: dict[str, str | None], statements: Sequence[str]) -> None:
        common = {"id": self._notes.id, "held": HELD, "wanted": WANTED}
        overtaken = "SELECT 1 FROM objects WHERE subscription = ? AND key = ? AND held_etag IS NOT ?"
        with self._database.change() as rows:
            for copy in copies:
                if rows.execute(overtaken, (self._notes.id, copy.key, held.get(copy.key))).fetchone():
                    continue  # a write has ended since the lookup
                for statement in (_SET_MISSING,) if copy.etag is None else statements:
                    rows.execute(statement, common | copy._asdict() | {"headers": json.dumps(copy.headers)})

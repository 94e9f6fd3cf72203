"""The subscriber's database: the objects that each subscribed bucket's publisher has announced, and their local state.

The number of the last received change is stored in the same transaction as the changes. What to download is read from
this database.
"""

import json
import sqlite3
import time
from collections.abc import Collection, Container, Sequence
from dataclasses import dataclass
from pathlib import Path

from rmb_peer.bridges.configuration.bucket_settings import BucketSubscription
from rmb_peer.bridges.core.changes import GONE, Change, encode
from rmb_peer.bridges.core.sidecars import Meta
from rmb_peer.bridges.objects.database import Database
from rmb_peer.bridges.objects.publisher_db import KEEP_GONE_S
from rmb_peer.bridges.objects.repair_migration import mark_earlier_subscriptions, repair_of
from rmb_peer.bridges.objects.tombstones import Tombstones
from rmb_peer.bridges.s3.headers import Headers

FILE = "subscribed.sqlite"

WANTED = 0
HELD = 1
LEFT = 2
"""Object states: still to be fetched or deleted, stored locally, and deliberately skipped."""

PENDING = 3
"""State of an object that its author has deleted, but whose local copy is kept for now to guard against mass deletion.

The copy is deleted once the `max-delete` limit allows it, or an operator confirms.
"""

SCAN_ROWS = 1000

_NEVER = "'never'"
"""Value of `needs_sidecar` while no version of a copy has had a sidecar. It is false in SQL."""

OUTDATED = "; the local bucket keeps an older version"
"""The end of the reason for skipping an object that has outgrown `largest`."""

_IS_OUTDATED = f"state = {LEFT} AND reason LIKE '%{OUTDATED}'"

_KEPT = "the source lacks it, and this may be its last copy"
IS_KEPT = f"state = {LEFT} AND reason = '{_KEPT}'"
"""SQL condition for the copies that only `bridge confirm` deletes, because either side may have been restored."""

IS_NO_MARKER = "(held_size OR key NOT LIKE '%/')"
"""SQL condition for the copies that are more than an empty folder marker."""

_IS_SURPLUS = f"root = x'{GONE.hex()}' AND held_etag NOTNULL"
"""SQL condition for the copies of objects that the source no longer has."""

_AFTER_RESTORE = 2
"""Value of `compares` while a log is read from its start."""

_VERSION_1 = """
CREATE TABLE subscriptions (
    id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, incarnation_ns INTEGER NOT NULL DEFAULT 0,
    number INTEGER NOT NULL DEFAULT 0, round INTEGER NOT NULL DEFAULT 0, compares INTEGER NOT NULL DEFAULT 0);
CREATE TABLE objects (
    id INTEGER PRIMARY KEY, subscription INTEGER NOT NULL, key TEXT NOT NULL, number INTEGER NOT NULL,
    round INTEGER NOT NULL, size INTEGER NOT NULL, root BLOB NOT NULL, headers TEXT NOT NULL,
    signature BLOB NOT NULL, state INTEGER NOT NULL, reason TEXT NOT NULL DEFAULT '', held_root BLOB, held_etag TEXT,
    held_size INTEGER NOT NULL DEFAULT 0, upload TEXT, UNIQUE (subscription, key));
CREATE INDEX objects_by_state ON objects (subscription, state, number);
CREATE INDEX objects_by_held_root ON objects (held_root);
"""
# Version 1 did not keep the signed changes, so each bucket is compared once more.
_VERSION_2 = """
CREATE TABLE changes (
    subscription INTEGER NOT NULL, key TEXT NOT NULL, number INTEGER NOT NULL, record BLOB NOT NULL,
    signature BLOB NOT NULL, gone_s INTEGER, UNIQUE (subscription, key));
CREATE INDEX changes_by_number ON changes (subscription, number);
CREATE INDEX deletions_by_age ON changes (subscription, gone_s) WHERE gone_s IS NOT NULL;
UPDATE subscriptions SET number = 0, round = round + 1, compares = 1 WHERE round > 0;
DROP INDEX objects_by_state;
CREATE INDEX objects_by_state ON objects (subscription, state, number, size);
ALTER TABLE objects ADD needs_sidecar INTEGER NOT NULL DEFAULT 0;
CREATE INDEX objects_without_sidecar ON objects (subscription) WHERE needs_sidecar;
CREATE TABLE totals (subscription INTEGER, state INTEGER, count INTEGER, bytes INTEGER, UNIQUE (subscription, state));
INSERT INTO totals
    SELECT subscription, state, sum(root != zeroblob(32)), sum(size) FROM objects GROUP BY subscription, state;
CREATE TRIGGER added AFTER INSERT ON objects BEGIN
    UPDATE totals SET count = count + (new.root != zeroblob(32)), bytes = bytes + new.size
        WHERE subscription = new.subscription AND state = new.state; END;
CREATE TRIGGER changed AFTER UPDATE OF state, size, root ON objects BEGIN
    UPDATE totals SET count = count - (old.root != zeroblob(32)), bytes = bytes - old.size
        WHERE subscription = old.subscription AND state = old.state;
    UPDATE totals SET count = count + (new.root != zeroblob(32)), bytes = bytes + new.size
        WHERE subscription = new.subscription AND state = new.state; END;
"""
MIGRATIONS = (_VERSION_1, _VERSION_2)

_WANTED_ROWS = (
    "SELECT id, key, number, size, root, headers, signature, held_root, held_etag, upload,"  # noqa: S608
    f" needs_sidecar != {_NEVER} FROM objects"
)

_UNCONFIRMED = 0
"""Marks an object upload or deletion that was reported by a mirror (another subscriber), but not yet by the publisher.

It is stored in the `round` column. That column otherwise tells in which pass over the publisher's whole change log the
entry was received.
"""


@dataclass(frozen=True, slots=True)
class PendingObject:
    """An object that is pending: it has to be fetched into the local bucket or deleted from it.

    Attributes:
        id: the database row id.
        key: the object's key at the author.
        number: the change number.
        size, root, headers: describe the version to fetch.
        signature: the author's signature of the change.
        held_root, held_etag: the version stored locally under that key; `None` if there is none.
        upload: a hash of what an unfinished multipart upload writes, and its id, if any.
        may_have_sidecars: false if each stored version had a mark instead.
    """

    id: int
    key: str
    number: int
    size: int
    root: bytes
    headers: Headers
    signature: bytes
    held_root: bytes | None
    held_etag: str | None
    upload: str | None
    may_have_sidecars: bool = True


@dataclass(frozen=True, slots=True)
class LocalObjectRef:
    """The key, ETag and size of a replicated object in the local bucket."""

    key: str
    etag: str
    size: int


@dataclass(frozen=True, slots=True)
class ReplicatedObject:
    """An object that the database records as stored in the local bucket.

    Attributes:
        id: the database row id.
        key: the object's key at the author.
        root, size: the BLAKE3 hash of the content, and its size in bytes.
        etag: the ETag with which the object was stored.
        other_etag: the ETag of a version that is known to have other content; empty if there is none.
    """

    id: int
    key: str
    root: bytes
    size: int
    etag: str
    other_etag: str


@dataclass(frozen=True, slots=True)
class Totals:
    """A subscription's object counts and sizes by state: pending (`wanted`), stored (`held`) and skipped (`left`)."""

    wanted: int = 0
    wanted_bytes: int = 0
    held: int = 0
    held_bytes: int = 0
    left: int = 0


class SubscribedBucket:
    """The replication state of one bucket subscription, stored in SQLite.

    The publisher numbers each change (upload or deletion) in its bucket.

    Attributes:
        id: the subscription's row id.
        incarnation_ns: when the publisher began its current numbering.
        number: the number of the last change recorded here.
        run: the random id that the publisher chose at startup and sent with that change; 0 if unknown.
        repairs, repair_origin: whether objects that are deleted locally are fetched again, and what decided that.
    """

    def __init__(
        self, database: Database, author: bytes, wanted: BucketSubscription, *, reconsider: bool = True
    ) -> None:
        """Load or create the database state of the subscription `wanted` to a bucket of the publisher with the key
        `author`.

        With `reconsider`, skipped downloads and deletions are queued again, as the settings may have changed.
        """
        self._database = database
        self._author = author
        self._bucket = wanted.remote
        self._deletes = wanted.deletes
        self._deleted_state = WANTED if wanted.delete_limit is None else PENDING
        self._needs_successors = wanted.delete_limit is not None and wanted.delete_limit.is_percent
        self._size_indexes: dict[tuple[int, int], str] = {}
        name = author.hex() + name_after_author(wanted)
        with database.change() as rows:
            rows.execute("INSERT OR IGNORE INTO subscriptions (name) VALUES (?)", (name,))
            self.id, self.incarnation_ns, self.number, self._round, self._compares = rows.execute(
                "SELECT id, incarnation_ns, number, round, compares FROM subscriptions WHERE name = ?", (name,)
            ).fetchone()
            # These leave the format version as it is, so that a rollback can open the database.
            rows.execute("CREATE TABLE IF NOT EXISTS runs (subscription INTEGER PRIMARY KEY, run INTEGER)")
            rows.execute(f"CREATE INDEX IF NOT EXISTS outdated ON objects (subscription) WHERE {_IS_OUTDATED}")
            rows.execute(f"CREATE INDEX IF NOT EXISTS kept ON objects (subscription) WHERE {IS_KEPT}")
            rows.execute(
                f"CREATE INDEX IF NOT EXISTS surplus ON objects (subscription, state, held_size) WHERE {_IS_SURPLUS}"
            )
            rows.execute(
                "CREATE TABLE IF NOT EXISTS new_objects (subscription INTEGER, key TEXT, announced_s INTEGER,"
                " PRIMARY KEY (subscription, key)) WITHOUT ROWID"
            )
            rows.execute("CREATE INDEX IF NOT EXISTS new_objects_by_age ON new_objects (announced_s)")
            stored = rows.execute("SELECT run FROM runs WHERE subscription = ?", (self.id,)).fetchone()
            self.run: int = stored[0] if stored else 0
            self.repairs, self.repair_origin = repair_of(rows, name_after_author(wanted), wanted.repair)
            for state in (WANTED, HELD, LEFT):
                rows.execute("INSERT OR IGNORE INTO totals VALUES (?, ?, 0, 0)", (self.id, state))
            if reconsider:
                rows.execute(
                    "UPDATE objects SET state = CASE root WHEN ? THEN ? ELSE ? END"  # noqa: S608
                    f" WHERE subscription = ? AND state = ? AND NOT (? AND {IS_KEPT})",
                    (GONE, self._deleted_state, WANTED, self.id, LEFT, wanted.deletes),
                )
        self.tombstones = Tombstones(database, self.id)
        self._awaited: dict[tuple[int, int], int] = {}  # the last change that a deletion waits for, by row and number

    @property
    def is_comparing(self) -> bool:
        """Whether the subscription is resynchronizing by fetching the publisher's whole list of objects again.

        At the end, the copies of objects that were not in the list are kept and reported.
        """
        return bool(self._compares)

    def begin_anew(self, incarnation_ns: int) -> None:
        """Start receiving the publisher's change log (its numbered object uploads and deletions) again from the
        beginning.

        `incarnation_ns` is when the publisher created that log. The copies of objects that the log does not name
        are kept, because the source may have been restored or rebuilt.
        """
        with self._database.change() as rows:
            self._start_resync(rows, incarnation_ns)

    def _start_resync(self, rows: sqlite3.Connection, incarnation_ns: int) -> None:
        self._compares = _AFTER_RESTORE
        self.incarnation_ns = incarnation_ns
        self._round = self._round + 1
        rows.execute("DELETE FROM changes WHERE subscription = ?", (self.id,))
        self._move(rows, 0)

    def _move(self, rows: sqlite3.Connection, number: int) -> None:
        rows.execute(
            "UPDATE subscriptions SET incarnation_ns = ?, number = ?, round = ?, compares = ? WHERE id = ?",
            (self.incarnation_ns, number, self._round, self._compares, self.id),
        )
        self.number = number

    def note(self, changes: Sequence[tuple[Change, bytes]], through: int, *, is_all: bool, run: int = 0) -> None:
        """Record signed entries of the publisher's change log (its numbered object uploads and deletions).

        The number of the last recorded entry is advanced in the same transaction.

        Args:
            changes: the changes in order, each with its signature.
            through: the new last change number; there are no other changes up to it.
            is_all: whether the author has announced its whole bucket.
            run: the random id that the sending publisher chose when it last started.
        """
        with self._database.change() as rows:
            for change, signature in changes:
                self._record_change(rows, change, signature, self._round)
            if is_all and self._compares:
                unlisted = (
                    "UPDATE objects SET root = ?, size = 0, state = ?, reason = ?"  # noqa: S608
                    f" WHERE subscription = ? AND round != ? AND NOT ({IS_KEPT})"
                )
                # A restored source may have lost these objects, so their copies wait for `bridge confirm`.
                if self._deletes:
                    rows.execute(f"{unlisted} AND held_etag NOTNULL", (GONE, LEFT, _KEPT, self.id, self._round))
                rows.execute(unlisted, (GONE, self._deleted_state, "", self.id, self._round))
                # As a mirror, this site must not pass on the uploads of objects that are gone.
                rows.execute(
                    "DELETE FROM changes WHERE subscription = :id AND gone_s IS NULL"
                    " AND key IN (SELECT key FROM objects WHERE subscription = :id AND round != :round)",
                    {"id": self.id, "round": self._round},
                )
                self._compares = 0
            rows.execute(
                "DELETE FROM changes INDEXED BY deletions_by_age WHERE subscription = ? AND gone_s < ? AND number <= ?",
                (self.id, time.time() - KEEP_GONE_S, through),
            )
            self._move(rows, through)
            if run != self.run:
                rows.execute("INSERT OR REPLACE INTO runs VALUES (?, ?)", (self.id, run))
        self.run = run

    def note_handed_on(self, changes: Sequence[tuple[Change, bytes]]) -> None:
        """Record signed object uploads and deletions that a mirror (another subscriber) reported.

        Ignore a change unless its change number proves it newer than what the database has for that object. The saved
        position in the publisher's change log does not advance, so the publisher is still asked for these changes.
        """
        with self._database.change() as rows:
            if self._compares and self._round > 1:  # stored change numbers are not comparable during a resync
                return
            for change, signature in changes:
                # The publisher has never responded, so the mirror's first change says which log this is.
                if self._round == 0:
                    self._start_resync(rows, change.incarnation_ns)
                (known,) = rows.execute(
                    "SELECT coalesce(max(number), 0) FROM changes WHERE subscription = ? AND key = ?",
                    (self.id, change.key),
                ).fetchone()
                if change.incarnation_ns == self.incarnation_ns and change.number > max(known, self.number):
                    self._record_change(rows, change, signature, _UNCONFIRMED)

    def _record_change(self, rows: sqlite3.Connection, change: Change, signature: bytes, round_: int) -> None:
        is_first_reading = round_ == 1 and self._compares
        if self._needs_successors and not change.is_gone and not is_first_reading:  # see `successors.py`
            rows.execute(
                "INSERT OR REPLACE INTO new_objects SELECT :id, :key, :now_s"
                " WHERE NOT EXISTS (SELECT 1 FROM objects WHERE subscription = :id AND key = :key AND root = :root)",
                {"id": self.id, "key": change.key, "root": change.root, "now_s": int(time.time())},
            )
        # An unchanged object stays stored, and a repeated deletion does not release a kept copy.
        rows.execute(
            "INSERT INTO objects (subscription, key, number, round, size, root, headers, signature, state)"  # noqa: S608
            " VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"
            " ON CONFLICT (subscription, key) DO UPDATE SET number = excluded.number, round = excluded.round,"
            " size = excluded.size, signature = excluded.signature, reason = '',"
            " state = CASE WHEN state = 1 AND root = excluded.root AND headers = excluded.headers THEN 1"
            " ELSE excluded.state END,"
            f" root = excluded.root, headers = excluded.headers WHERE NOT ({IS_KEPT} AND root = excluded.root)",
            (self.id, change.key, change.number, round_, change.size, change.root,
             json.dumps(change.headers), signature, self._deleted_state if change.is_gone else WANTED),
        )  # fmt: skip
        gone_s = int(time.time()) if change.is_gone else None
        rows.execute(
            "INSERT OR REPLACE INTO changes VALUES (?, ?, ?, ?, ?, ?)",
            (self.id, change.key, change.number, encode(change), signature, gone_s),
        )

    def signed_changes(self, after: int, count: int) -> list[tuple[int, bytes, bytes]]:
        """Return up to `count` stored entries of the publisher's change log, to pass on to other subscribers.

        An entry is an object upload or deletion; only those numbered above `after` are included. Each item is the
        entry's number, its encoded bytes and the publisher's signature.
        """
        with self._database.look() as rows:
            return rows.execute(
                "SELECT number, record, signature FROM changes WHERE subscription = ? AND number > ?"
                " ORDER BY number LIMIT ?",
                (self.id, after, count),
            ).fetchall()

    def index_sizes(self, size_min: int, size_max: int) -> None:
        """Create an index with which `wanted` finds objects of these sizes without scanning the others."""
        name = f"wanted_{size_min}_{size_max}"
        with self._database.change() as rows:
            rows.execute(
                f"CREATE INDEX IF NOT EXISTS {name} ON objects (subscription, number)"
                f" WHERE {_is_wanted(size_min, size_max)}"
            )
        self._size_indexes[size_min, size_max] = f"INDEXED BY {name}"

    def wanted(self, after: int, count: int, size_min: int, size_max: int) -> list[PendingObject]:
        """Return up to `count` objects still to be fetched or deleted, in the order of the author's changes.

        Only those with a change number above `after` and a size from `size_min` to `size_max` bytes are included.
        """
        return self._select(
            f"{_is_wanted(size_min, size_max)} AND number > ? ORDER BY number LIMIT ?", after, count,
            index=self._size_indexes.get((size_min, size_max), ""),
        )  # fmt: skip

    def queue_ends(self, size_min: int, size_max: int) -> tuple[int, int]:
        """Return the first and the last change number that `wanted` has for these indexed sizes; zeros if none."""
        index = self._size_indexes[size_min, size_max]
        queue = f"FROM objects {index} WHERE subscription = :id AND {_is_wanted(size_min, size_max)}"
        query = f"SELECT (SELECT min(number) {queue}), (SELECT max(number) {queue})"
        with self._database.look() as rows:
            first, last = rows.execute(query, {"id": self.id}).fetchone()
        return first or 0, last or 0

    def waiting_deletions(
        self, batch: Sequence[PendingObject], lanes: Sequence[range], passed: Sequence[int] = ()
    ) -> set[int]:
        """Return the row ids of the deletions in `batch` that wait for a download, which may replace their copy.

        Each waits only for the changes that were known at its first turn, so constant uploads cannot hold it.
        Only downloads with the indexed sizes `lanes` count, except those in the rows `passed`.
        """
        heads = (
            self._select(
                f"{_is_wanted(sizes[0], sizes[-1])} AND id NOT IN ({','.join(map(str, passed))})"
                " ORDER BY number LIMIT 1", index=self._size_indexes[sizes[0], sizes[-1]],
            )
            for sizes in lanes
        )  # fmt: skip
        first = min((one.number for head in heads for one in head), default=0)
        return {
            one.id
            for one in batch
            if one.root == GONE
            and one.held_etag is not None
            and 0 < first <= self._awaited.setdefault((one.id, one.number), max(one.number, self.number))
        }

    def renew_wait(self, deletion: PendingObject) -> None:
        """Make `deletion` wait also for the downloads that are known at its next turn."""
        self._awaited.pop((deletion.id, deletion.number), None)

    def outstanding(self, after_key: str) -> list[PendingObject]:
        """Return up to 100 objects after `after_key` that are still to be fetched or deleted, in key order.

        Deletions that `max-delete` holds back are included.
        """
        return self._select("+state IN (?, ?) AND key > ? ORDER BY key LIMIT 100", WANTED, PENDING, after_key)

    def copies(self, after_key: str, count: int) -> list[PendingObject]:
        """Return up to `count` stored objects after `after_key` that should have metadata, in key order."""
        return self._select("+state = ? AND headers != '[]' AND key > ? ORDER BY key LIMIT ?", HELD, after_key, count)

    def note_lost_headers(self, one: PendingObject, *, rewrite: bool) -> bool:
        """Return whether `one` is still the stored version. If so, `rewrite` queues it to be written again."""
        query = "UPDATE objects SET state = ? WHERE id = ? AND number = ? AND state = ?"
        with self._database.change() as rows:
            return bool(rows.execute(query, (WANTED if rewrite else HELD, one.id, one.number, HELD)).rowcount)

    def _select(self, condition: str, *values: int | str, index: str = "") -> list[PendingObject]:
        with self._database.look() as rows:
            return [
                PendingObject(
                    id_, key, number, size, root, tuple((name, value) for name, value in json.loads(headers)),
                    signature, held_root, held_etag, upload, bool(sidecars),
                )
                for id_, key, number, size, root, headers, signature, held_root, held_etag, upload, sidecars
                in rows.execute(f"{_WANTED_ROWS} {index} WHERE subscription = ? AND {condition}", (self.id, *values))
            ]  # fmt: skip

    def may_be_hidden(self, key: str) -> bool:
        """Return whether the publisher's log lacks `key`, and has an object with the name of one of its folders.

        MinIO does not list such a folder. A deleted object counts too: what it hid may not be announced yet. While
        the log is being read again, every folder counts.
        """
        folders = [key[:end] for end, character in enumerate(key) if character == "/"]
        query = "SELECT 1 FROM changes WHERE subscription = ? AND key = ?"
        with self._database.look() as rows:
            is_logged, *others = (rows.execute(query, (self.id, name)).fetchone() for name in (key, *folders))
            return not is_logged and (any(others) or (bool(folders) and self.is_comparing))

    def is_queued(self, row: int) -> bool:
        """Return whether the object with this row id is still to be fetched or deleted, by any subscription."""
        with self._database.look() as rows:
            return bool(rows.execute("SELECT 1 FROM objects WHERE id = ? AND state = ?", (row, WANTED)).fetchone())

    def is_newest(self, one: PendingObject) -> bool:
        """Return whether the pending object `one` has the content hash that its author last announced for its key."""
        with self._database.look() as rows:
            (root,) = rows.execute("SELECT root FROM objects WHERE id = ?", (one.id,)).fetchone()
        return bool(root == one.root)

    def held(self, objects: Sequence[tuple[PendingObject, str]], *, needs_sidecar: bool = True) -> None:
        """Record that objects are now stored in the local bucket; each pair is an object and its local ETag.

        An object stays pending if its author has announced a newer version meanwhile. `needs_sidecar` says whether its
        hash metadata file is still to be written.
        """
        with self._database.change() as rows:
            rows.executemany(
                "UPDATE objects SET held_root = ?, held_etag = ?, held_size = ?, upload = NULL, reason = '',"  # noqa: S608
                f" needs_sidecar = CASE WHEN ? THEN 1 WHEN held_etag ISNULL OR needs_sidecar = {_NEVER} THEN {_NEVER}"
                " ELSE 0 END,"
                " state = CASE WHEN root = ? AND headers = ? THEN ? ELSE state END WHERE id = ?",
                [
                    (one.root, etag, one.size, needs_sidecar, one.root, json.dumps(one.headers), HELD, one.id)
                    for one, etag in objects
                ],
            )

    def without_sidecar(self, after: int, count: int) -> list[tuple[int, Meta]]:
        """Return up to `count` stored objects after row id `after` whose sidecar (hash metadata file) is not written.

        Each item is the row id and the content for the sidecar.
        """
        with self._database.look() as rows:
            return [
                (id_, Meta(root, size, key, self._bucket, True, self._author, signature, etag, is_owned=True))
                for id_, root, size, key, signature, etag in rows.execute(
                    "SELECT id, root, size, key, signature, held_etag FROM objects INDEXED BY objects_without_sidecar"
                    " WHERE subscription = ? AND id > ? AND needs_sidecar AND state = ? ORDER BY id LIMIT ?",
                    (self.id, after, HELD, count),
                )
            ]

    def note_sidecars(self, written: Sequence[tuple[int, Meta]]) -> None:
        """Record that the sidecars (hash metadata files) of these objects have been written to the bucket."""
        with self._database.change() as rows:
            rows.executemany(
                "UPDATE objects SET needs_sidecar = 0 WHERE id = ? AND held_etag = ?",
                [(id_, meta.etag) for id_, meta in written],
            )

    def removed(self, one: PendingObject) -> None:
        """Record that the publisher's deletion of the object `one` is handled, whether the local copy was deleted or
        kept.
        """
        self._awaited.pop((one.id, one.number), None)
        with self._database.change() as rows:
            rows.execute("DELETE FROM objects WHERE id = ? AND root = ?", (one.id, GONE))
            # If the key was uploaded again meanwhile, its row remains, but has no copy any more.
            rows.execute("UPDATE objects SET held_root = NULL, held_etag = NULL, held_size = 0 WHERE id = ?", (one.id,))

    def keep(self, copies: Sequence[tuple[str, str | None]]) -> None:
        """Record `copies`, each a key and an ETag, as kept, except at keys that have been announced since."""
        with self._database.change() as rows:
            rows.executemany(
                "INSERT OR IGNORE INTO objects"
                " (subscription, key, held_etag, root, state, reason, number, round, size, headers, signature)"
                " VALUES (?, ?, ?, ?, ?, ?, (SELECT coalesce(max(id), 0) + 1 FROM objects), 0, 0, '[]', x'')",
                [(self.id, key, etag, GONE, LEFT, _KEPT) for key, etag in copies],
            )

    def kept(self) -> int:
        """Count the copies that are kept after a restore, although the source lacks them.

        Folder markers do not count: they have no content, and S3 tools do not copy them back.
        """
        query = (
            f"SELECT count(*) FROM objects INDEXED BY kept WHERE subscription = ? AND {IS_KEPT}"  # noqa: S608
            f" AND {IS_NO_MARKER}"
        )
        with self._database.look() as rows:
            return int(rows.execute(query, (self.id,)).fetchone()[0])

    def left(self, one: PendingObject, reason: str) -> None:
        """Record that this version of the S3 object `one` is deliberately not replicated, and the `reason`."""
        with self._database.change() as rows:
            rows.execute(
                "UPDATE objects SET state = ?, reason = ? WHERE id = ? AND number = ?",
                (LEFT, reason, one.id, one.number),
            )

    def reconsider(self, reason: str, key: str | None = None) -> None:
        """Put the objects that were skipped for `reason` back in the download queue: all, or only the one at `key`."""
        query = "UPDATE objects SET state = ? WHERE subscription = ? AND state = ? AND reason = ?"
        with self._database.change() as rows:
            if key is None:
                rows.execute(query, (WANTED, self.id, LEFT, reason))
            else:
                rows.execute(f"{query} AND key = ?", (WANTED, self.id, LEFT, reason, key))

    def skipped_except(self, reason: str, ids: Container[int]) -> list[str]:
        """Return the keys of the objects that were skipped for `reason`, except those in the rows `ids`."""
        query = "SELECT id, key FROM objects WHERE subscription = ? AND state = ? AND reason = ?"
        with self._database.look() as rows:
            found = rows.execute(query, (self.id, LEFT, reason))
            return [key for id_, key in found if id_ not in ids]

    def uploads(self, one: PendingObject, upload: str | None) -> None:
        """Remember the unfinished S3 multipart upload of the object `one` to the local bucket.

        `upload` holds a hash of content, metadata and write options, and the upload id; `None` clears it.
        """
        with self._database.change() as rows:
            rows.execute("UPDATE objects SET upload = ? WHERE id = ?", (upload, one.id))

    def find(self, root: bytes) -> LocalObjectRef | None:
        """Return the key, ETag and size of a replicated local object whose BLAKE3 content hash is `root`, or `None`."""
        return next(iter(self.find_all(root, 1)), None)

    def find_all(self, root: bytes, count: int) -> list[LocalObjectRef]:
        """Return up to `count` replicated local objects with the content hash `root`."""
        with self._database.look() as rows:
            found = rows.execute(
                "SELECT key, held_etag, held_size FROM objects INDEXED BY objects_by_held_root"
                " WHERE held_root = ? AND subscription = ? LIMIT ?",
                (root, self.id, count),
            )
            return [LocalObjectRef(*row) for row in found]

    def etags_of(self, keys: Sequence[str]) -> dict[str, tuple[int, str | None]]:
        """Map each of these S3 object keys to its database row id and its local copy's ETag (`None` if no copy).

        Keys that are not in the database are omitted.
        """
        query = "SELECT id, held_etag FROM objects WHERE subscription = ? AND key = ?"
        with self._database.look() as rows:
            return {key: row for key in keys if (row := rows.execute(query, (self.id, key)).fetchone())}

    def stored(self, after_key: str) -> tuple[list[ReplicatedObject], str | None]:
        """Return the next batch of replicated objects after `after_key`, in key order.

        The second value is the `after_key` for the next call, or `None` at the end.
        """
        with self._database.look() as rows:
            found = rows.execute(
                "SELECT state, id, key, root, size, held_etag, reason FROM objects"
                " WHERE subscription = ? AND key > ? ORDER BY key LIMIT ?",
                (self.id, after_key, SCAN_ROWS),
            ).fetchall()
        return [ReplicatedObject(*row[1:]) for row in found if row[0] == HELD], found[-1][2] if found else None

    def note_difference(self, one: ReplicatedObject, other_etag: str) -> bool:
        """Record that the local copy of the object `one` was overwritten with other content, whose ETag is
        `other_etag`.

        Return true, or false without recording anything if the object's database row has changed since `one` was read.
        """
        query = "UPDATE objects SET reason = ? WHERE id = ? AND held_etag = ? AND state = ?"
        with self._database.change() as rows:
            return bool(rows.execute(query, (other_etag, one.id, one.etag, HELD)).rowcount)

    def note_etag(self, one: ReplicatedObject, etag: str) -> None:
        """Record a new ETag for a stored object whose content is unchanged."""
        query = "UPDATE objects SET held_etag = ?, reason = '' WHERE id = ? AND held_etag = ? AND state = ?"
        with self._database.change() as rows:
            rows.execute(query, (etag, one.id, one.etag, HELD))

    def lost(self, objects: Sequence[ReplicatedObject]) -> None:
        """Queue replicated objects that have disappeared from the local S3 bucket to be fetched again."""
        with self._database.change() as rows:
            rows.executemany(
                "UPDATE objects SET state = ?, held_root = NULL, held_etag = NULL, held_size = 0"
                " WHERE id = ? AND held_etag = ? AND state = ?",
                [(WANTED, one.id, one.etag, HELD) for one in objects],
            )

    def still_wanted(self, ids: Collection[int]) -> set[int]:
        """Return those database row ids in `ids` whose objects are still to be fetched or deleted."""
        query = "SELECT 1 FROM objects WHERE id = ? AND state = ?"
        with self._database.look() as rows:
            return {id_ for id_ in ids if rows.execute(query, (id_, WANTED)).fetchone()}

    def examples(self, state: int, count: int) -> list[tuple[str, str]]:
        """Return up to `count` objects in the replication state `state`, such as skipped, to show in the bridge's
        status.

        Each item is the object's key and the recorded reason for its state.
        """
        with self._database.look() as rows:
            return rows.execute(
                "SELECT key, reason FROM objects WHERE subscription = ? AND state = ? ORDER BY number LIMIT ?",
                (self.id, state, count),
            ).fetchall()

    def outdated(self) -> int:
        """Count the skipped objects of which the local bucket keeps an older version."""
        query = f"SELECT count(*) FROM objects INDEXED BY outdated WHERE subscription = ? AND {_IS_OUTDATED}"  # noqa: S608
        with self._database.look() as rows:
            return int(rows.execute(query, (self.id,)).fetchone()[0])

    def surplus(self) -> tuple[int, int, int]:
        """Return the number and bytes of the copies whose source is gone, and how many of them await deletion."""
        query = (
            f"SELECT count(*), total(held_size), total(state != {LEFT}) FROM objects INDEXED BY surplus"  # noqa: S608
            f" WHERE subscription = ? AND {_IS_SURPLUS}"
        )
        with self._database.look() as rows:
            count, size, to_delete = rows.execute(query, (self.id,)).fetchone()
        return count, int(size), int(to_delete)

    def totals(self) -> Totals:
        """Return the counts and sizes of the subscription's pending, stored and skipped objects."""
        with self._database.look() as rows:
            found = {
                state: (count, size)
                for state, count, size in rows.execute(
                    "SELECT state, count, bytes FROM totals WHERE subscription = ?", (self.id,)
                )
            }
        return Totals(*found[WANTED], *found[HELD], found[LEFT][0])


def _is_wanted(size_min: int, size_max: int) -> str:
    """Return the SQL condition for queued objects of these sizes. A partial index needs literal values."""
    return f"state = {WANTED} AND size BETWEEN {size_min} AND {size_max}"


def name_after_author(wanted: BucketSubscription) -> str:
    """Return the part of a subscription's stored name that follows the publisher's key."""
    return f" {wanted.remote} {wanted.local} {wanted.prefix}"


def known_author(database: Database, wanted: BucketSubscription) -> bytes | None:
    """Return the public key of the publisher that the database has recorded for a bucket subscription, or `None`.

    If the subscription has run with several publishers' keys, return the newest that its settings allow.
    """
    with database.look() as rows:
        found = rows.execute(
            "SELECT substr(name, 1, 64) FROM subscriptions WHERE substr(name, 65) = ? ORDER BY id DESC",
            (name_after_author(wanted),),
        ).fetchall()
    keys = (bytes.fromhex(text) for (text,) in found)
    return next((key for key in keys if wanted.author in (None, key)), None)


def open_subscribed(data: Path) -> Database:
    """Open or create the subscriber's database in the directory `data`.

    Raises:
        OtherError: the database cannot be opened.
    """
    database = Database(data / FILE, MIGRATIONS, "NORMAL")
    mark_earlier_subscriptions(database)
    return database

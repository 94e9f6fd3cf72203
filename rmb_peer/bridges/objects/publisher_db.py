"""The publisher's database: one row per key of each published bucket, with its latest version and change number.

Change numbers are on disk before they are sent, because a subscriber never requests a recorded change again.
"""

import json
import secrets
import sqlite3
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from rmb_peer.bridges.core.changes import GONE, Change
from rmb_peer.bridges.core.sidecars import Meta
from rmb_peer.bridges.objects.database import Database
from rmb_peer.bridges.s3.headers import Headers
from rmb_peer.bridges.s3.store import Version

FILE = "published.sqlite"

KEEP_GONE_S = 30 * 24 * 3600
"""Retention time of deletion records (tombstones). A subscriber that was offline longer compares the whole bucket."""

_VERSION_1 = """
CREATE TABLE buckets (
    id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, incarnation_ns INTEGER NOT NULL,
    last INTEGER NOT NULL DEFAULT 0, forgotten INTEGER NOT NULL DEFAULT 0, is_whole INTEGER NOT NULL DEFAULT 0);
CREATE TABLE objects (
    id INTEGER PRIMARY KEY, bucket INTEGER NOT NULL, key TEXT NOT NULL, number INTEGER NOT NULL, etag TEXT NOT NULL,
    size INTEGER NOT NULL, modified_ns INTEGER NOT NULL, root BLOB NOT NULL, headers TEXT NOT NULL,
    noted_s INTEGER NOT NULL, UNIQUE (bucket, key));
CREATE INDEX objects_by_number ON objects (bucket, number);
CREATE INDEX objects_by_root ON objects (bucket, root);
"""
_VERSION_2 = """
ALTER TABLE objects ADD needs_sidecar INTEGER NOT NULL DEFAULT 0;
CREATE INDEX objects_without_sidecar ON objects (bucket, number) WHERE needs_sidecar;
ALTER TABLE buckets ADD count INTEGER NOT NULL DEFAULT 0;
ALTER TABLE buckets ADD bytes INTEGER NOT NULL DEFAULT 0;
UPDATE buckets SET (count, bytes) =
    (SELECT count(*), coalesce(sum(size), 0) FROM objects WHERE bucket = buckets.id AND root != zeroblob(32));
CREATE TRIGGER added AFTER INSERT ON objects WHEN new.root != zeroblob(32) BEGIN
    UPDATE buckets SET count = count + 1, bytes = bytes + new.size WHERE id = new.bucket; END;
CREATE TRIGGER removed AFTER DELETE ON objects WHEN old.root != zeroblob(32) BEGIN
    UPDATE buckets SET count = count - 1, bytes = bytes - old.size WHERE id = old.bucket; END;
"""
_VERSION_3 = r"""
UPDATE objects SET etag = 'unknown' WHERE instr(headers, '\u00');
"""
"""SQL migration that repairs object headers which may be stored as decoded from Latin-1 instead of UTF-8.

It resets the recorded ETag of those objects, so that the publisher reads them again.
"""
MIGRATIONS = (_VERSION_1, _VERSION_2, _VERSION_3)

_RUNS = "CREATE TABLE IF NOT EXISTS runs (id INTEGER PRIMARY KEY, bucket INTEGER, run INTEGER, began_at INTEGER)"
_RECENT = "CREATE TABLE IF NOT EXISTS recent (bucket INTEGER, number INTEGER, UNIQUE (bucket, number))"
_ORIGINS = "CREATE TABLE IF NOT EXISTS origins (bucket INTEGER PRIMARY KEY, created_ms INTEGER, rebuilds INTEGER)"
RUNS_MAX = 1000
"""Maximum number of publisher startups that a bucket's change log remembers.

Each startup is stored with its id and the change number at which it began. This history reveals whether a database
restore has invalidated a subscriber's saved change number. If a subscriber last read during a forgotten startup, it
must compare the whole bucket again.
"""


@dataclass(frozen=True, slots=True)
class HashedObject:
    """An S3 object version that is ready for the bucket's change log: its key, version, BLAKE3 hash (`root`) and
    headers.
    """

    key: str
    version: Version
    root: bytes
    headers: Headers = ()


@dataclass(frozen=True, slots=True)
class ObjectRef:
    """The key, ETag and size of an object in a published bucket."""

    key: str
    etag: str
    size: int


class PublishedBucket:
    """The change log of one published bucket, stored in SQLite.

    Attributes:
        name: the bucket name in S3.
        incarnation_ns: when the change numbering began.
        last: the latest change number.
        run: a random id of this start of the publisher.
        forgotten: up to this change number, objects may have left the log without a deletion record.
        is_whole: whether all objects in the bucket are recorded. Until then, an unknown object must not count as
            deleted.
        created_ms: the bucket's last known creation date; 0 if none.
        rebuilds: the signs of a rebuild that no listing has followed yet. While there is one, absence is no deletion.
    """

    def __init__(self, database: Database, name: str, wall_clock: Callable[[], float] = time.time) -> None:
        """Load or create the change log (the numbered object uploads and deletions) of the S3 bucket `name`.

        Also record a new random id, `run`, that identifies this startup of the publisher.
        """
        self._database = database
        self._clock = wall_clock
        self.name = name
        with database.change() as rows:
            rows.execute(
                "INSERT OR IGNORE INTO buckets (name, incarnation_ns) VALUES (?, ?)", (name, int(wall_clock() * 1e9))
            )
            self._id, self.incarnation_ns, self.last, self.forgotten, is_whole = rows.execute(
                "SELECT id, incarnation_ns, last, forgotten, is_whole FROM buckets WHERE name = ?", (name,)
            ).fetchone()
            self.run = secrets.randbits(62) + 1
            rows.execute(_RUNS)
            rows.execute(_RECENT)
            rows.execute(_ORIGINS)
            rows.execute("INSERT OR IGNORE INTO origins VALUES (?, 0, 0)", (self._id,))
            self.created_ms, self.rebuilds = rows.execute(
                "SELECT created_ms, rebuilds FROM origins WHERE bucket = ?", (self._id,)
            ).fetchone()
            rows.execute("INSERT INTO runs VALUES (NULL, ?, ?, ?)", (self._id, self.run, self.last))
            runs = rows.execute(
                "SELECT id, run, began_at FROM runs WHERE bucket = ? ORDER BY id DESC LIMIT ?", (self._id, RUNS_MAX)
            ).fetchall()
            rows.execute("DELETE FROM runs WHERE bucket = ? AND id < ?", (self._id, runs[-1][0]))
        self._ends = {earlier[1]: later[2] for later, earlier in pairwise(runs)}
        self.is_whole = bool(is_whole)

    def has_assigned(self, number: int, run: int) -> bool:
        """Return whether a subscriber can resume after entry `number` of this bucket's change log.

        `number` is the last entry that the subscriber received. A restore of the database from a backup can invalidate
        it, because entry numbers are then reused. `run` is the publisher's random startup id that came with that entry,
        or 0 if unknown.
        """
        end: int = self.last if run in (0, self.run) else self._ends.get(run, 0)
        return number <= end

    def compare(self, page: Mapping[str, Version]) -> tuple[list[str], list[int]]:
        """Compare one page of an S3 listing with the object versions in the bucket's change log.

        Return two lists. The first has the keys of new or changed objects. The second has the change numbers of all
        listed objects that are already in the log.
        """
        with self._database.look() as rows:
            known = {
                key: (number, Version(etag, size, modified_ns))
                for key, number, etag, size, modified_ns, root in rows.execute(
                    "SELECT key, number, etag, size, modified_ns, root FROM objects"
                    " WHERE bucket = ? AND key IN (SELECT value FROM json_each(?))",
                    (self._id, json.dumps(list(page))),
                )
                if root != GONE
            }
        changed = [key for key, version in page.items() if known.get(key, (0, None))[1] != version]
        return changed, [known[key][0] for key in page if key in known]

    def backdated(self, found: Mapping[str, Version]) -> dict[int, str]:
        """Return the keys in `found` whose version is another and older one than in the log, by change number."""
        with self._database.look() as rows:
            known = rows.execute(
                "SELECT number, key, etag, modified_ns FROM objects"
                " WHERE bucket = ? AND root != ? AND key IN (SELECT value FROM json_each(?))",
                (self._id, GONE, json.dumps(list(found))),
            )
            return {
                number: key
                for number, key, etag, modified_ns in known
                if found[key].modified_ns < modified_ns and found[key].etag != etag
            }

    def unseen(self, seen: Iterable[int], through: int) -> list[str]:
        """Return the keys of recorded objects that an S3 listing did not find. They may have been deleted.

        `seen` holds the change numbers of the objects that the listing found. Objects with a change number above
        `through` are never returned.
        """
        bits = bytearray(through // 8 + 1)
        for number in seen:
            if number <= through:
                bits[number // 8] |= 1 << number % 8
        steps = self._live_keys_through(through)
        return [key for rows in steps for number, key in rows if not bits[number // 8] >> number % 8 & 1]

    def _live_keys_through(self, through: int) -> Iterator[list[tuple[int, str]]]:
        after = 0
        while True:
            with self._database.look() as rows:  # in batches, so that other threads can use the database
                found = rows.execute(
                    "SELECT number, key FROM objects WHERE bucket = ? AND number > ? AND number <= ? AND root != ?"
                    " ORDER BY number LIMIT 1000",
                    (self._id, after, through, GONE),
                ).fetchall()
            if not found:
                return
            yield found
            after = found[-1][0]

    def living(self, keys: Iterable[str]) -> dict[str, int]:
        """Return those S3 object `keys` that the bucket's change log records as existing, with their sizes."""
        with self._database.look() as rows:
            found = rows.execute(
                "SELECT key, size FROM objects"
                " WHERE bucket = ? AND root != ? AND key IN (SELECT value FROM json_each(?))",
                (self._id, GONE, json.dumps(list(keys))),
            )
            return dict(found)

    def note(self, objects: Sequence[HashedObject]) -> None:
        """Add these object versions to the bucket's change log, which subscribers read, under the next sequence
        numbers.
        """
        now_s = int(self._clock())
        with self._database.change() as rows:
            (last,) = rows.execute("SELECT last FROM buckets WHERE id = ?", (self._id,)).fetchone()
            for place, one in enumerate(objects, 1):
                version = one.version
                rows.execute(
                    "INSERT OR REPLACE INTO objects"
                    " (bucket, key, number, etag, size, modified_ns, root, headers, noted_s, needs_sidecar)"
                    " VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
                    (self._id, one.key, last + place, version.etag, version.size, version.modified_ns, one.root,
                     json.dumps(one.headers), now_s, one.root != GONE),
                )  # fmt: skip
                if version.is_recent:
                    rows.execute("INSERT INTO recent VALUES (?, ?)", (self._id, last + place))
            rows.execute("UPDATE buckets SET last = ? WHERE id = ?", (last + len(objects), self._id))
        self.last = max(self.last, last + len(objects))

    def note_gone(self, keys: Iterable[str]) -> None:
        """Add an entry to the bucket's change log for each of these S3 keys, saying that the object was deleted."""
        now_ns = int(self._clock() * 1e9)
        self.note([HashedObject(key, Version("", 0, now_ns), GONE) for key in keys])

    def note_origin(self, created_ms: int, *, is_rebuilt: bool) -> None:
        """Record the bucket's creation date, and whether there is a new sign that it was rebuilt."""
        with self._database.change() as rows:
            self._save_origin(rows, created_ms, self.rebuilds + is_rebuilt)

    def note_lost(self, keys: Sequence[str], rebuilds: int) -> None:
        """Forget the `keys` that a listing lacked which began after this number of `rebuilds`.

        They get no deletion record. Every subscriber reads the log again, as after a restore, and keeps its copies.
        """
        with self._database.change() as rows:
            if keys:
                rows.executemany("DELETE FROM objects WHERE bucket = ? AND key = ?", ((self._id, key) for key in keys))
                rows.execute("UPDATE buckets SET last = last + 1, forgotten = last + 1 WHERE id = ?", (self._id,))
                (self.forgotten,) = rows.execute("SELECT last FROM buckets WHERE id = ?", (self._id,)).fetchone()
                self.last = self.forgotten
            self._save_origin(rows, self.created_ms, self.rebuilds - rebuilds)

    def _save_origin(self, rows: sqlite3.Connection, created_ms: int, rebuilds: int) -> None:
        rows.execute("REPLACE INTO origins VALUES (?, ?, ?)", (self._id, created_ms, rebuilds))
        self.created_ms, self.rebuilds = created_ms, rebuilds

    def withdraw(self, is_published: Callable[[str], bool]) -> int:
        """Withdraw the objects that are no longer published, and return their number.

        `is_published` is called with each object's key. If it returns false, a deletion is added to the change log.
        Subscribers then treat the object as deleted.
        """
        count = 0
        for rows in self._live_keys_through(self.last):
            if keys := [key for _, key in rows if not is_published(key)]:
                self.note_gone(keys)
                count += len(keys)
        return count

    def doubt(self, key: str) -> None:
        """Invalidate the recorded ETag of the S3 object `key`, so that the next comparison with S3 treats it as
        changed.
        """
        with self._database.change() as rows:
            rows.execute("UPDATE objects SET etag = 'unknown' WHERE bucket = ? AND key = ?", (self._id, key))

    def recent(self, after: int, through: int, count: int) -> list[tuple[int, str | None, Headers]]:
        """Return up to `count` changes, above `after` and up to `through`, that were read just after their upload.

        Each item has the change number, the key and the headers. The key is `None` if it has a later change.
        """
        with self._database.look() as rows:
            found = rows.execute(
                "SELECT number, key, coalesce(headers, '[]') FROM recent LEFT JOIN objects USING (bucket, number)"
                " WHERE bucket = ? AND number > ? AND number <= ? ORDER BY number LIMIT ?",
                (self._id, after, through, count),
            )
            return [(number, key, tuple(map(tuple, json.loads(headers)))) for number, key, headers in found]

    def note_compared(self, numbers: Iterable[int]) -> None:
        """Remove these changes from those that `recent` returns."""
        with self._database.change() as rows:
            rows.executemany("DELETE FROM recent WHERE bucket = ? AND number = ?", [(self._id, one) for one in numbers])

    def without_sidecar(self, after: int, count: int) -> list[tuple[int, Meta]]:
        """Return up to `count` objects after change `after` whose sidecar (hash metadata file) is not written yet.

        Each item is the change number and the content for the sidecar.
        """
        with self._database.look() as rows:
            found = rows.execute(
                "SELECT number, root, size, key, etag FROM objects INDEXED BY objects_without_sidecar"
                " WHERE bucket = ? AND number > ? AND needs_sidecar ORDER BY number LIMIT ?",
                (self._id, after, count),
            )
            return [(number, Meta(root, size, key, self.name, etag=etag)) for number, root, size, key, etag in found]

    def note_sidecars(self, written: Sequence[tuple[int, Meta]]) -> None:
        """Record that the sidecars (hash metadata files) of these objects have been written to the bucket."""
        with self._database.change() as rows:
            rows.executemany(
                "UPDATE objects SET needs_sidecar = 0 WHERE bucket = ? AND number = ?",
                [(self._id, number) for number, _ in written],
            )

    def note_whole(self) -> None:
        """Record that the change log now covers every object in the S3 bucket.

        From then on, subscribers may treat an object that is not in the log as deleted.
        """
        with self._database.change() as rows:
            rows.execute("UPDATE buckets SET is_whole = 1 WHERE id = ?", (self._id,))
        self.is_whole = True

    def forget_gone(self) -> None:
        """Remove from the change log the deletions that were recorded more than `KEEP_GONE_S` seconds ago."""
        old = {"bucket": self._id, "gone": GONE, "before_s": int(self._clock()) - KEEP_GONE_S}
        with self._database.change() as rows:
            (newest,) = rows.execute(
                "SELECT max(number) FROM objects WHERE bucket = :bucket AND root = :gone AND noted_s < :before_s", old
            ).fetchone()
            if newest is None:
                return
            rows.execute("DELETE FROM objects WHERE bucket = :bucket AND root = :gone AND noted_s < :before_s", old)
            self.forgotten = max(self.forgotten, newest)
            rows.execute("UPDATE buckets SET forgotten = ? WHERE id = ?", (self.forgotten, self._id))

    def changes(self, network: str, author: bytes, after: int, count: int) -> list[Change]:
        """Return up to `count` entries of the bucket's change log (object versions and deletions) with numbers above
        `after`, in order.

        Each is labelled with the name of the bridge network and the publisher's key, `author`.
        """
        with self._database.look() as rows:
            return [
                Change(
                    network, author, self.name, self.incarnation_ns, number, modified_ns, size, root, key,
                    tuple((name, value) for name, value in json.loads(headers)),
                )
                for number, modified_ns, size, root, key, headers in rows.execute(
                    "SELECT number, modified_ns, size, root, key, headers FROM objects"
                    " WHERE bucket = ? AND number > ? ORDER BY number LIMIT ?",
                    (self._id, after, count),
                )
            ]  # fmt: skip

    def find(self, root: bytes) -> ObjectRef | None:
        """Return the key, ETag and size of a published object whose BLAKE3 content hash is `root`, or `None`."""
        return next(iter(self.find_all(root, 1)), None)

    def find_all(self, root: bytes, count: int = -1) -> list[ObjectRef]:
        """Return the published objects with the content hash `root`, newest first; at most `count` if it is given."""
        with self._database.look() as rows:
            found = rows.execute(
                "SELECT key, etag, size FROM objects WHERE bucket = ? AND root = ? ORDER BY id DESC LIMIT ?",
                (self._id, root, 0 if root == GONE else count),
            )
            return [ObjectRef(*row) for row in found]

    def totals(self) -> tuple[int, int]:
        """Return the number of published objects and their total size in bytes."""
        with self._database.look() as rows:
            count, size = rows.execute("SELECT count, bytes FROM buckets WHERE id = ?", (self._id,)).fetchone()
        return int(count), int(size)


def open_published(data: Path) -> Database:
    """Open or create the publisher's database in the directory `data`.

    Raises:
        OtherError: the database cannot be opened.
    """
    return Database(data / FILE, MIGRATIONS, "FULL")

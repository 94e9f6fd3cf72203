"""The `max-delete` safeguard: it holds back a mass deletion of replicated objects until an operator confirms it.

A deletion is first stored as pending. The pending deletions are then counted together with the deletions of the last
hour. If the sum is within the limit, all pending deletions run. Otherwise they are held, and so is every later
deletion.

A percentage holds nothing if every pending deletion has a successor (`successors.py`), as after a rename. Such
deletions are still counted: otherwise snapshots that share most of their content could all be deleted.
"""

import sqlite3
from collections.abc import Container
from contextlib import closing
from itertools import islice

from rmb_peer.bridges.configuration.bucket_settings import BucketSubscription
from rmb_peer.bridges.core.changes import GONE
from rmb_peer.bridges.objects.database import Database
from rmb_peer.bridges.objects.subscriber_db import HELD, IS_KEPT, IS_NO_MARKER, PENDING, WANTED
from rmb_peer.bridges.objects.successors import Successors, expire_successors, find_successors, use_successors

WINDOW_MINUTES = 60

_COPIES = "SELECT id, key, held_root FROM objects WHERE subscription = ? AND state = ? AND held_etag IS NOT NULL"

# Releases that do not know these tables ignore them, so the format version stays the same.
_TABLES = (
    "CREATE TABLE IF NOT EXISTS delete_limits (subscription INTEGER PRIMARY KEY, setting TEXT, is_holding INTEGER)",
    "CREATE TABLE IF NOT EXISTS recent_deletions"
    " (subscription INTEGER, minute INTEGER, count INTEGER, UNIQUE (subscription, minute))",
)


class Deletions:
    """Holds back the object deletions of one bucket subscription for the operator's confirmation if they exceed
    `max-delete`.

    Attributes:
        limit: the effective limit, if any.
        held: how many deletions wait for `confirm`.
        awaits_successors: whether a download can change the result of the last review.
    """

    def __init__(
        self, database: Database, subscription: int, wanted: BucketSubscription, failing: Container[int] = ()
    ) -> None:
        """Set up the `max-delete` safeguard for one bucket subscription, with the state saved in `database`.

        Deletions that waited for the operator's confirmation keep waiting. If the limit has changed, all deletions not
        yet executed are checked against the new limit instead. `failing` has the rows of the failing downloads.
        """
        self._database = database
        self._id = subscription
        self._follows_deletion = wanted.follows_deletion
        self._failing = failing
        self.awaits_successors = False
        self.limit = wanted.delete_limit
        setting = "" if self.limit is None else str(self.limit)
        with database.change() as rows:
            for table in _TABLES:
                rows.execute(table)
            stored, is_holding = rows.execute(
                "SELECT setting, is_holding FROM delete_limits WHERE subscription = ?", (self._id,)
            ).fetchone() or ("", False)
            if stored != setting:
                rows.execute("INSERT OR REPLACE INTO delete_limits VALUES (?, ?, 0)", (self._id, setting))
                self._move(rows, *((WANTED, PENDING) if setting else (PENDING, WANTED)))
            self.held = len(self._pending(rows)) if is_holding and stored == setting else 0

    def review(self, now_s: float) -> None:
        """Allow the pending deletions to run, or hold them for the operator if they exceed the `max-delete` limit.

        Call this once all of the bucket's changes have been received.
        """
        if self.limit is None:
            return
        minute = int(now_s // 60)
        with self._database.change() as rows:
            pending = self._pending(rows)
            # Tools that move or restore objects omit folder markers, which must not cause or prolong a hold.
            guarded = self._pending(rows, IS_NO_MARKER) if self.limit.amount else pending
            expire_successors(rows, now_s)
            successors = Successors()
            if guarded and self.limit.is_percent and self.limit.amount:
                successors = find_successors(rows, self._id, guarded, self._failing)
            loses_objects = len(guarded) > len(successors.stored) + len(successors.coming)
            rows.execute(
                "DELETE FROM recent_deletions WHERE subscription = ? AND abs(minute - ?) > ?",  # the clock may go back
                (self._id, minute, WINDOW_MINUTES),
            )
            recent, kept = rows.execute(
                "SELECT (SELECT coalesce(sum(count), 0) FROM recent_deletions WHERE subscription = :id),"
                " count FROM totals WHERE subscription = :id AND state = :state",
                {"id": self._id, "state": HELD},
            ).fetchone()
            self.awaits_successors = successors.are_queued
            deleted = recent + len(pending)
            is_over = self.held or self.limit.is_exceeded(deleted, deleted + len(successors.coming) + kept)
            if is_over and loses_objects:
                self._hold(rows, len(pending))
                return
            if is_over:
                use_successors(rows, self._id, successors.stored.values())
            if released := len(pending) - len(successors.coming):
                rows.execute(
                    "INSERT INTO recent_deletions VALUES (?, ?, ?)"
                    " ON CONFLICT (subscription, minute) DO UPDATE SET count = count + excluded.count",
                    (self._id, minute, released),
                )
            self._move(rows, PENDING, WANTED)
            rows.executemany("UPDATE objects SET state = ? WHERE id = ?", ((PENDING, row) for row in successors.coming))
            self._hold(rows, 0)

    def confirm(self) -> int:
        """Allow the deletions that were waiting for the operator's confirmation to run, and return their number.

        Copies that are kept after a restore need a confirmation of their own, once no other deletion is held.
        """
        with self._database.change() as rows:
            if not self.held:
                query = f"UPDATE objects SET state = ?, reason = '' WHERE subscription = ? AND {IS_KEPT}"  # noqa: S608
                return rows.execute(query, (WANTED, self._id)).rowcount
            released = len(self._pending(rows))
            self._move(rows, PENDING, WANTED)
            rows.execute("DELETE FROM recent_deletions WHERE subscription = ?", (self._id,))
            self._hold(rows, 0)
        return released

    def examples(self, count: int) -> list[str]:
        """Return up to `count` keys of the deletions that `held` counts."""
        if not self.held:
            return []
        with (
            self._database.look() as rows,
            closing(rows.execute(f"{_COPIES} ORDER BY number", (self._id, PENDING))) as found,
        ):
            keys = (key for _, key, _ in found if self._follows_deletion(key))
            return list(islice(keys, min(count, self.held)))

    def _pending(self, rows: sqlite3.Connection, condition: str = "1") -> dict[int, bytes]:
        """Return the content hashes of the local copies whose deletion is on hold, by row id.

        The publisher has deleted these objects. The copies wait until the `max-delete` limit or an operator allows
        their deletion. `condition` is an SQL condition that selects among them.
        """
        found = rows.execute(f"{_COPIES} AND {condition}", (self._id, PENDING))
        return {row: root for row, key, root in found if self._follows_deletion(key)}

    def _move(self, rows: sqlite3.Connection, old: int, new: int) -> None:
        rows.execute(
            "UPDATE objects SET state = ? WHERE subscription = ? AND state = ? AND root = ?", (new, self._id, old, GONE)
        )

    def _hold(self, rows: sqlite3.Connection, count: int) -> None:
        if bool(count) != bool(self.held):
            rows.execute("UPDATE delete_limits SET is_holding = ? WHERE subscription = ?", (bool(count), self._id))
        self.held = count

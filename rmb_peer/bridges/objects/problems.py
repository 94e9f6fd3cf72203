"""Tracking of the objects in a published bucket that cannot be read.

An archive may hold millions of them, so they are kept in a temporary SQLite database, which spills to disk.
"""

import sqlite3
import weakref
from collections import Counter
from collections.abc import Mapping, Sequence

from rmb_peer.bridges.core.object_requests import PROBLEMS_MAX, Problem
from rmb_peer.bridges.objects.publisher_db import ObjectRef
from rmb_peer.bridges.s3.store import Version

ARCHIVED_RETRY_S = 6 * 3600.0
"""Seconds between attempts to read an object that is in an archive storage class.

Polling is needed because a listing does not show that an object was restored. A restored object stays readable for at
least a day.
"""

DENIED_S = 15.0
"""Seconds for which an object is reported as unreadable after S3 denied a read that a subscriber had requested."""

RETRIED_MAX = 8
"""Maximum number of unreadable objects with the same content that are tried again for one request."""


class Problems:
    """A temporary table of the objects that cannot be read from one published S3 bucket. Not thread-safe.

    It includes objects in archive storage.
    """

    def __init__(self) -> None:
        self._rows = sqlite3.connect("", isolation_level=None, check_same_thread=False)
        weakref.finalize(self, self._rows.close)
        self._rows.executescript(
            "PRAGMA journal_mode = OFF;"
            "CREATE TABLE problems (key TEXT PRIMARY KEY, is_archived, is_announced, reason, version, until_s, seen_s);"
            "CREATE INDEX by_kind ON problems (is_archived, key);"
        )
        self._counts: Counter[bool] = Counter()

    @property
    def unreadable(self) -> int:
        """The number of objects that cannot be read for a reason other than archival."""
        return self._counts[False]

    @property
    def archived(self) -> int:
        """The number of objects that cannot be read because they are archived."""
        return self._counts[True]

    def add(self, problem: Problem, version: Version | None, now_s: float, *, is_announced: bool = False) -> bool:
        """Record a failed read of an S3 object. Return true if no read error was recorded for the object before.

        `is_announced` means that the object is already in the bucket's change log, and was being read for a subscriber.
        """
        is_new = not self.discard(problem.key)
        until_s = now_s + (ARCHIVED_RETRY_S if problem.is_archived else DENIED_S)
        self._rows.execute(
            "INSERT INTO problems VALUES (?, ?, ?, ?, ?, ?, ?)",
            (problem.key, problem.is_archived, is_announced, problem.reason, repr(version), until_s, now_s),
        )
        self._counts[problem.is_archived] += 1
        return is_new

    def discard(self, key: str) -> bool:
        """Remove the recorded read error of an S3 object that has now been read or deleted.

        Return whether an error was recorded.
        """
        return bool(self._counts.total()) and self._delete("key = ?", key)

    def due(self, changed: Mapping[str, Version], now_s: float) -> list[str]:
        """Return the keys of the changed S3 objects that should be read and hashed now.

        An object that could not be read because it is in archive storage is left out until its retry time.
        """
        if not self._counts.total():
            return list(changed)
        due = []
        for key, version in changed.items():
            self._rows.execute("UPDATE problems SET seen_s = ? WHERE key = ?", (now_s, key))
            if not self._rows.execute(
                "SELECT 1 FROM problems WHERE key = ? AND is_archived AND version = ? AND until_s > ?",
                (key, repr(version), now_s),
            ).fetchone():
                due.append(key)
        return due

    def to_try(self, equal: Sequence[ObjectRef]) -> list[ObjectRef]:
        """Return which of the objects `equal`, which have the same content, to try reading, in order.

        All without a recorded error come first. The others take turns, those whose error expires first.
        """
        query = "SELECT until_s FROM problems WHERE key = ?"
        until_s = {one.key: row[0] for one in equal if (row := self._rows.execute(query, (one.key,)).fetchone())}
        ordered = sorted(equal, key=lambda one: until_s.get(one.key, 0))
        return ordered[: len(equal) - len(until_s) + RETRIED_MAX]

    def expire(self, listing_began_s: float) -> None:
        """Drop outdated S3 read errors after a complete scan of the bucket's keys that began at `listing_began_s`.

        For an object already announced to subscribers, the error expires after `DENIED_S` seconds, or
        `ARCHIVED_RETRY_S` if the object is in archive storage. For any other object, the error is dropped unless the
        scan found that the object still has to be hashed.
        """
        self._delete("CASE WHEN is_announced THEN until_s ELSE seen_s END < ?", listing_began_s)

    def are_all_announced(self) -> bool:
        """Return whether every unreadable object was already announced to subscribers.

        If so, read errors have left no object out of the bucket's change log.
        """
        return not self._rows.execute("SELECT 1 FROM problems WHERE NOT is_announced LIMIT 1").fetchone()

    def examples(self) -> tuple[Problem, ...]:
        """Return the key and read error of up to `PROBLEMS_MAX` objects that cannot be read.

        Objects in archive storage come last.
        """
        if not self._counts.total():
            return ()
        rows = self._rows.execute(
            "SELECT key, reason, is_archived FROM problems ORDER BY is_archived, key LIMIT ?", (PROBLEMS_MAX,)
        )
        return tuple(Problem(key, reason, bool(is_archived)) for key, reason, is_archived in rows)

    def _delete(self, condition: str, value: str | float) -> bool:
        rows = self._rows.execute(f"SELECT is_archived FROM problems WHERE {condition}", (value,))  # noqa: S608
        deleted = Counter(bool(is_archived) for (is_archived,) in rows)
        if deleted:
            self._rows.execute(f"DELETE FROM problems WHERE {condition}", (value,))  # noqa: S608
            self._counts -= deleted
        return bool(deleted)

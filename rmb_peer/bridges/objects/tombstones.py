"""The keys at which a subscription has deleted its copy, so that it notices when a restore brings one back.

A copy that was kept under `deletes = false` has no tombstone.
"""

import time
from collections.abc import Sequence

from rmb_peer.bridges.objects.database import Database
from rmb_peer.bridges.objects.publisher_db import KEEP_GONE_S

# Releases that do not know this table ignore it, so the format version stays the same.
_SCHEMA = (
    "CREATE TABLE IF NOT EXISTS tombstones"
    " (subscription INTEGER, key TEXT, gone_s INTEGER, PRIMARY KEY (subscription, key)) WITHOUT ROWID",
    "CREATE INDEX IF NOT EXISTS tombstones_by_age ON tombstones (gone_s)",
    "CREATE TRIGGER IF NOT EXISTS recreated AFTER UPDATE OF held_etag ON objects WHEN new.held_etag NOTNULL"
    " BEGIN DELETE FROM tombstones WHERE subscription = new.subscription AND key = new.key; END",
)


class Tombstones:
    """The tombstones of one subscription. Each lasts for `KEEP_GONE_S`, or until a copy is recorded at its key."""

    def __init__(self, database: Database, subscription: int) -> None:
        self._database = database
        self._id = subscription
        with database.change() as rows:
            for statement in _SCHEMA:
                rows.execute(statement)

    def add(self, key: str) -> None:
        """Record that the copy at `key` is about to be deleted."""
        now_s = int(time.time())
        with self._database.change() as rows:
            rows.execute("DELETE FROM tombstones WHERE gone_s < ?", (now_s - KEEP_GONE_S,))
            rows.execute("INSERT OR REPLACE INTO tombstones VALUES (?, ?, ?)", (self._id, key, now_s))

    def among(self, keys: Sequence[str]) -> list[str]:
        """Return those of `keys` that have a tombstone."""
        query = "SELECT 1 FROM tombstones WHERE subscription = ? AND key = ?"
        with self._database.look() as rows:
            return [key for key in keys if rows.execute(query, (self._id, key)).fetchone()]

"""The trash entries whose object may still be at its key, so that a retry replaces them, also after a restart."""

from rmb_peer.bridges.objects.database import Database
from rmb_peer.bridges.s3.store import Version

# Releases that do not know this table ignore it, so the format version stays the same.
_SCHEMA = (
    "CREATE TABLE IF NOT EXISTS trash_attempts"
    " (subscription INTEGER, key TEXT, entry TEXT, version TEXT, PRIMARY KEY (subscription, key, entry)) WITHOUT ROWID"
)


class TrashAttempts:
    """The entries that one subscription has begun to write for a deletion or overwrite that has not succeeded yet."""

    def __init__(self, database: Database, subscription: int) -> None:
        self._database = database
        self._id = subscription
        with database.change() as rows:
            rows.execute(_SCHEMA)

    def entries(self, key: str, version: Version) -> list[str]:
        """Return the names of the entries for this version of `key`, the oldest first."""
        query = "SELECT entry FROM trash_attempts WHERE subscription = ? AND key = ? AND version = ? ORDER BY entry"
        with self._database.look() as rows:
            return [entry for (entry,) in rows.execute(query, (self._id, key, _text(version)))]

    def record(self, key: str, version: Version, entries: list[str]) -> None:
        """Replace all that is recorded for `key`."""
        with self._database.change() as rows:
            rows.execute("DELETE FROM trash_attempts WHERE subscription = ? AND key = ?", (self._id, key))
            values = [(self._id, key, entry, _text(version)) for entry in entries]
            rows.executemany("INSERT OR REPLACE INTO trash_attempts VALUES (?, ?, ?, ?)", values)


def _text(version: Version) -> str:
    return f"{version.etag} {version.size} {version.modified_ns}"

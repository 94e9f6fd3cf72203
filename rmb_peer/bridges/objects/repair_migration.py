"""The default of `repair` for bucket subscriptions that were created by a release without that setting.

That release guaranteed that an object deleted from the local bucket is not fetched again, so its subscriptions keep
that behaviour. They are recorded by their buckets and prefix, so that a new key of the publisher changes nothing.
"""

import sqlite3

from rmb_peer.bridges.objects.database import Database

EARLIER_RELEASE = "earlier release"

_TABLE = "CREATE TABLE IF NOT EXISTS without_repair (name TEXT PRIMARY KEY)"


def mark_earlier_subscriptions(database: Database) -> None:
    """Record the subscriptions of a database that no release with `repair` has used yet.

    Every such release creates the table `runs`. Earlier releases ignore the new table, so the format version stays.
    """
    with database.change() as rows:
        tables = {name for (name,) in rows.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
        rows.execute(_TABLE)
        if tables.isdisjoint(("runs", "without_repair")):
            rows.execute("INSERT OR IGNORE INTO without_repair SELECT substr(name, 65) FROM subscriptions")


def repair_of(rows: sqlite3.Connection, name: str, setting: bool | None) -> tuple[bool, str]:
    """Return whether a subscription repairs, and what decided that: `setting`, `default` or `earlier release`.

    `name` is the subscription's name in the database, without the publisher's key.
    """
    if setting is not None:
        return setting, "setting"
    rows.execute(_TABLE)
    is_earlier = rows.execute("SELECT 1 FROM without_repair WHERE name = ?", (name,)).fetchone()
    return (False, EARLIER_RELEASE) if is_earlier else (True, "default")

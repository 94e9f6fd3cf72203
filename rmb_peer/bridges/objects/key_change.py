"""Keeps a bucket subscription's rows when its publisher gets a new key.

The table `publishers` files each subscription under its publisher's twin. The subscription's name begins with the key
that has signed its stored changes.
"""

from collections.abc import Collection

from rmb_peer.bridges.configuration.bucket_settings import BucketSubscription
from rmb_peer.bridges.objects.database import Database
from rmb_peer.bridges.objects.subscriber_db import name_after_author


def file_under_twin(
    database: Database, wanted: BucketSubscription, twin: int, author: bytes, earlier_keys: Collection[bytes]
) -> None:
    """Give the rows of the twin's bucket to its current key, `author`, in one transaction.

    After a change of key, the list of changes is read again with the new signatures. Stored objects stay known.
    """
    suffix = name_after_author(wanted)
    name = author.hex() + suffix
    names = {name, *(key.hex() + suffix for key in earlier_keys)}
    with database.change() as rows:
        rows.execute("CREATE TABLE IF NOT EXISTS publishers (subscription INTEGER PRIMARY KEY, twin TEXT NOT NULL)")
        alike = rows.execute(
            "SELECT id, name, twin FROM subscriptions LEFT JOIN publishers ON subscription = id"
            " WHERE substr(name, 65) = ?",
            (suffix,),
        ).fetchall()
        of_twin = [(id_, known) for id_, known, owner in alike if known in names or owner == str(twin)]
        newest, newest_name = max(of_twin, default=(None, name))  # a database may have one for each key
        if newest_name != name:
            rows.execute("UPDATE subscriptions SET name = 'replaced ' || id WHERE name = ?", (name,))
            rows.execute(
                "UPDATE subscriptions SET name = ?, number = 0, round = round + 1, compares = 1 WHERE id = ?",
                (name, newest),
            )
            rows.execute("DELETE FROM changes WHERE subscription = ?", (newest,))
        rows.execute("INSERT OR IGNORE INTO subscriptions (name) VALUES (?)", (name,))
        rows.execute(
            "INSERT OR REPLACE INTO publishers SELECT id, ? FROM subscriptions WHERE name = ?", (str(twin), name)
        )

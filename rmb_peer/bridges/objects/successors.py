"""Finds the deletions that lose no content, because another object takes the copy's place.

Such a *successor* has the same content under another key, as after a rename. Other content is no successor: the only
object after a deleted backup may be the log of a failed one.
"""

import sqlite3
from collections.abc import Container, Mapping
from typing import NamedTuple

from rmb_peer.bridges.core.changes import GONE
from rmb_peer.bridges.objects.subscriber_db import HELD, WANTED


class Successors(NamedTuple):
    """The successors of pending deletions.

    Attributes:
        stored, coming: the row ids of the deletions whose successor is stored, or is being fetched.
        are_queued: whether any successor is still to be fetched, even if that fails.
    """

    stored: frozenset[int] = frozenset()
    coming: frozenset[int] = frozenset()
    are_queued: bool = False


def find_successors(
    rows: sqlite3.Connection, subscription: int, deleted: Mapping[int, bytes], failing: Container[int]
) -> Successors:
    """Look up the successors of the `deleted` copies, which are given as content hashes by row id.

    If one of their downloads is in the rows `failing`, none counts as coming: they may need the room of these copies.
    """
    roots = set(deleted.values())
    stored = {root for root in roots if _is_stored(rows, subscription, root)}
    missing = roots - stored
    queued = rows.execute("SELECT id, root FROM objects WHERE subscription = ? AND state = ?", (subscription, WANTED))
    downloads = {row: root for row, root in queued if root in missing and root != GONE}
    coming = set() if any(row in failing for row in downloads) else set(downloads.values())
    return Successors(
        frozenset(row for row, root in deleted.items() if root in stored),
        frozenset(row for row, root in deleted.items() if root in coming),
        are_queued=bool(downloads),
    )


def _is_stored(rows: sqlite3.Connection, subscription: int, root: bytes) -> bool:
    found = rows.execute(
        "SELECT 1 FROM objects INDEXED BY objects_by_held_root WHERE held_root = ? AND subscription = ? AND state = ?",
        (root, subscription, HELD),
    )
    return found.fetchone() is not None

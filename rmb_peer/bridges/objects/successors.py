"""Finds the deletions that lose nothing, because another object takes the copy's place.

Such a *successor* is a new object with the same content under another key, as after a rename. It replaces one copy.
Other content is no successor: the only object after a deleted backup may be the log of a failed one. An old object
counts only if it and one deleted copy are the only two with their content: among many, the keys are the information.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Container, Iterable, Mapping
from typing import NamedTuple

from rmb_peer.bridges.objects.subscriber_db import HELD, WANTED

NEW_FOR_S = 7 * 86400
"""Seconds after its announcement for which an object can be a successor. A large rename may take days."""

_IS_NEW = "EXISTS (SELECT 1 FROM new_objects WHERE subscription = objects.subscription AND key = objects.key)"


class Successors(NamedTuple):
    """The successors of pending deletions.

    Attributes:
        stored: the key of each stored successor, by the row id of its deletion.
        coming: the row ids of the deletions whose successor is being fetched.
        are_queued: whether any successor is still to be fetched, even if that fails.
    """

    stored: Mapping[int, str] = {}
    coming: frozenset[int] = frozenset()
    are_queued: bool = False


def find_successors(
    rows: sqlite3.Connection, subscription: int, deleted: Mapping[int, bytes], failing: Container[int]
) -> Successors:
    """Look up one successor for each of the `deleted` copies, which are given as content hashes by row id.

    If one of their downloads is in the rows `failing`, none counts as coming: they may need the room of these copies.
    """
    unmatched = defaultdict[bytes, list[int]](list)
    for row, root in deleted.items():
        unmatched[root].append(row)
    stored = {}
    for root, deletions in unmatched.items():
        found = _stored_keys(rows, subscription, root, len(deletions), _IS_NEW)
        if not found and len(deletions) == 1 and len(old := _stored_keys(rows, subscription, root, 2, "1")) == 1:
            found = old
        for key in found:
            stored[deletions.pop()] = key
    query = f"SELECT id, root FROM objects WHERE subscription = ? AND state = ? AND {_IS_NEW}"  # noqa: S608
    downloads = {row: root for row, root in rows.execute(query, (subscription, WANTED)) if unmatched.get(root)}
    coming = set()
    if not any(row in failing for row in downloads):
        for root in downloads.values():
            if unmatched[root]:
                coming.add(unmatched[root].pop())
    return Successors(stored, frozenset(coming), are_queued=bool(downloads))


def use_successors(rows: sqlite3.Connection, subscription: int, keys: Iterable[str]) -> None:
    """Record that the objects at `keys` have replaced a copy, so that they replace no other."""
    rows.executemany(
        "DELETE FROM new_objects WHERE subscription = ? AND key = ?", ((subscription, key) for key in keys)
    )


def expire_successors(rows: sqlite3.Connection, now_s: float) -> None:
    """Forget the objects that are too old to be successors."""
    rows.execute("DELETE FROM new_objects WHERE announced_s < ?", (now_s - NEW_FOR_S,))


def _stored_keys(rows: sqlite3.Connection, subscription: int, root: bytes, count: int, condition: str) -> list[str]:
    found = rows.execute(
        "SELECT key FROM objects INDEXED BY objects_by_held_root"  # noqa: S608
        f" WHERE held_root = ? AND subscription = ? AND state = ? AND {condition} ORDER BY id DESC LIMIT ?",
        (root, subscription, HELD, count),
    )
    return [key for (key,) in found]

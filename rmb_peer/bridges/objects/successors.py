"""Finds the deletions that lose nothing, because another object takes the copy's place.

Such a *successor* is a new object with the same content under another key, as after a rename. It replaces one copy.
Other content is no successor: the only object after a deleted backup may be the log of a failed one. An old object
counts if it and one deleted copy are the only two with their content: among many, the keys are the information.

Such a pair also shows which folder has moved where. Any other deleted copy in that folder has an old object as its
successor if that came later, and has the same content at the same place in the new folder.
"""

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import NamedTuple

from rmb_peer.bridges.objects.subscriber_db import HELD, WANTED

NEW_FOR_S = 7 * 86400
"""Seconds after its announcement for which an object can be a successor. A large rename may take days."""

_IS_NEW = "EXISTS (SELECT 1 FROM new_objects WHERE subscription = objects.subscription AND key = objects.key)"

_Parts = tuple[str, ...]
"""A key or a folder, split at its slashes."""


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
    stored = _pairs(rows, subscription, deleted)
    stored |= _moved_along(rows, subscription, deleted, stored)
    unmatched = defaultdict[bytes, list[int]](list)
    for row, root in deleted.items():
        if row not in stored:
            unmatched[root].append(row)
    for root, deletions in unmatched.items():
        for key in _stored_keys(rows, subscription, root, len(deletions), _IS_NEW):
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


def _pairs(rows: sqlite3.Connection, subscription: int, deleted: Mapping[int, bytes]) -> dict[int, str]:
    """Return the successors of the deleted copies that share their content with exactly one object."""
    counts = Counter(deleted.values())
    found = {row: _stored_keys(rows, subscription, root, 2, "1") for row, root in deleted.items() if counts[root] == 1}
    return {row: keys[0] for row, keys in found.items() if len(keys) == 1}


def _moved_along(
    rows: sqlite3.Connection, subscription: int, deleted: Mapping[int, bytes], pairs: Mapping[int, str]
) -> dict[int, str]:
    """Return the old successors of the other deleted copies in the folders that `pairs` show to have moved."""
    if len(pairs) in (0, len(deleted)):
        return {}
    moves = dict(_move(_key_of(rows, row), successor) for row, successor in pairs.items())
    query = (
        "SELECT 1 FROM objects WHERE subscription = ? AND key = ? AND held_root = ? AND state = ?"  # noqa: S608
        f" AND id > ? AND NOT {_IS_NEW}"
    )
    replaced: dict[str, int] = {}
    for row in sorted(deleted.keys() - pairs.keys()):
        for key in _moved_keys(_key_of(rows, row), moves):
            if key not in replaced and rows.execute(query, (subscription, key, deleted[row], HELD, row)).fetchone():
                replaced[key] = row
                break
    return {row: key for key, row in replaced.items()}


def _move(old_key: str, new_key: str) -> tuple[_Parts, _Parts]:
    """Return two keys without their common ending: `inbox` and `done` for `inbox/day/a` and `done/day/a`."""
    old = old_key.split("/")
    new = new_key.split("/")
    while old and new and old[-1] == new[-1]:
        old.pop()
        new.pop()
    return tuple(old), tuple(new)


def _moved_keys(key: str, moves: Mapping[_Parts, _Parts]) -> Iterator[str]:
    """Yield what `key` becomes by the move of each folder that contains it."""
    parts = tuple(key.split("/"))
    for depth in range(len(parts)):
        if (folder := moves.get(parts[:depth])) is not None:
            yield "/".join(folder + parts[depth:])


def _key_of(rows: sqlite3.Connection, row: int) -> str:
    return str(rows.execute("SELECT key FROM objects WHERE id = ?", (row,)).fetchone()[0])


def _stored_keys(rows: sqlite3.Connection, subscription: int, root: bytes, count: int, condition: str) -> list[str]:
    found = rows.execute(
        "SELECT key FROM objects INDEXED BY objects_by_held_root"  # noqa: S608
        f" WHERE held_root = ? AND subscription = ? AND state = ? AND {condition} ORDER BY id DESC LIMIT ?",
        (root, subscription, HELD, count),
    )
    return [key for (key,) in found]

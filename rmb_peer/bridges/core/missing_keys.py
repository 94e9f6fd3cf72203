"""The order of a publisher's announcements: a renamed object's new key comes before the deletion of its old key.

Subscribers can then copy the content locally. Only an object of the same size can have the same content, so a deletion
waits only for those objects that were being hashed, and had its size, when the key was found missing.
"""

from collections import defaultdict
from collections.abc import Mapping


class MissingKeys:
    """The published keys that a successful listing lacked, and whose deletion is not announced yet.

    Attributes:
        keys: all of them. The caller removes a key when it has announced the deletion, or found the object again.
    """

    def __init__(self) -> None:
        self.keys: set[str] = set()
        self._due: list[str] = []
        self._waiting: dict[str, list[tuple[set[str], list[str]]]] = {}

    def add(self, missing: Mapping[str, int], hashing: Mapping[str, int]) -> None:
        """Add the `missing` objects, to wait for those that are `hashing`. Both map keys to sizes."""
        groups: dict[int, tuple[set[str], list[str]]] = defaultdict(lambda: (set(), []))
        for key, size in missing.items():
            if key not in self.keys:
                groups[size][1].append(key)
        self.keys.update(missing)
        for key, size in hashing.items():
            if size in groups:
                groups[size][0].add(key)
                self._waiting.setdefault(key, []).append(groups[size])
        self._due += [key for awaited, keys in groups.values() if not awaited for key in keys]

    def hashed(self, key: str) -> bool:
        """Record that the object `key` is announced or unreadable. Return whether any deletion is due."""
        for awaited, keys in self._waiting.pop(key, ()):
            awaited.remove(key)
            if not awaited:
                self._due += keys
        return bool(self._due)

    def take_due(self) -> list[str]:
        """Return the keys that have stopped waiting since the last call."""
        due, self._due = self._due, []
        return due

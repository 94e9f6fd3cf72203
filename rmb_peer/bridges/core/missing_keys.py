"""The order of a publisher's announcements: a renamed object's new key comes before the deletion of its old key.

Subscribers can then copy the content locally. Only an object of the same size can have the same content, so the
deletions of one listing wait only for those objects that were being hashed then, and had one of their sizes. They wait
together, because a part of them could pass a subscriber's `max-delete`.
"""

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
        keys = [key for key in missing if key not in self.keys]
        self.keys.update(keys)
        sizes = {missing[key] for key in keys}
        awaited = {key for key, size in hashing.items() if size in sizes}
        for key in awaited:
            self._waiting.setdefault(key, []).append((awaited, keys))
        if not awaited:
            self._due += keys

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

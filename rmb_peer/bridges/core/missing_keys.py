"""The order of a publisher's announcements: new objects come before the deletions that were found with them.

A new object may replace a deleted one, as after a rename or the rotation of backups. The deletions of one listing wait
together, because a part of them could pass a subscriber's `max-delete`.
"""

from collections.abc import Iterable


class MissingKeys:
    """The published keys that a successful listing lacked, and whose deletion is not announced yet.

    Attributes:
        keys: all of them. The caller removes a key when it has announced the deletion, or found the object again.
    """

    def __init__(self) -> None:
        self.keys: set[str] = set()
        self._awaited: set[str] = set()
        self._waiting: list[str] = []
        self._later: list[str] = []  # these wait afterwards, or constant uploads would hold all deletions

    def add(self, missing: Iterable[str]) -> None:
        """Add the keys of the `missing` objects."""
        keys = [key for key in missing if key not in self.keys]
        self.keys.update(keys)
        self._later += keys

    def hashed(self, key: str) -> bool:
        """Record that the object `key` is announced or unreadable. Return whether any deletion is due."""
        self._awaited.discard(key)
        return bool(self._waiting) and not self._awaited

    def take_due(self, hashing: Iterable[str]) -> list[str]:
        """Return the keys that have stopped waiting. The next ones wait for the objects that are `hashing` now."""
        due: list[str] = []
        while not self._awaited and (self._waiting or self._later):
            due += self._waiting
            self._waiting, self._later = self._later, []
            self._awaited = set(hashing if self._waiting else ())
        return due

"""A dictionary of limited size that drops the least recently used entry."""

from collections import OrderedDict
from collections.abc import Callable, ItemsView, Iterator
from typing import Generic, TypeVar

Key = TypeVar("Key")
Value = TypeVar("Value")


class Lru(Generic[Key, Value]):
    """An LRU cache of at most `entries_max` entries."""

    def __init__(self, entries_max: int) -> None:
        assert entries_max > 0
        self._entries_max = entries_max
        self._entries: OrderedDict[Key, Value] = OrderedDict()

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[Key]:
        return iter(self._entries)

    def items(self) -> ItemsView[Key, Value]:
        """Return all entries, without marking them as used."""
        return self._entries.items()

    def get(self, key: Key) -> Value | None:
        """Return the value of `key`, or None, and mark the entry as most recently used."""
        value = self._entries.get(key)
        if value is not None:
            self._entries.move_to_end(key)
        return value

    def put(self, key: Key, value: Value) -> None:
        """Store `value`; drops the least recently used entry when there are too many."""
        self._entries[key] = value
        self._entries.move_to_end(key)
        if len(self._entries) > self._entries_max:
            self._entries.popitem(last=False)

    def clear(self) -> None:
        """Remove all entries."""
        self._entries.clear()

    def drop(self, key: Key) -> None:
        """Remove `key` if present."""
        self._entries.pop(key, None)

    def drop_where(self, is_over: Callable[[Value], bool]) -> None:
        """Remove every entry for whose value `is_over` returns true."""
        for key in [key for key, value in self._entries.items() if is_over(value)]:
            del self._entries[key]

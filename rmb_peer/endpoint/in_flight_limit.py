"""A limit on what is under way."""


class Allowance:
    """How much of something may be under way."""

    def __init__(self, items_max: int, bytes_max: int) -> None:
        self._items, self._bytes = items_max, bytes_max
        self._bytes_max = bytes_max

    @property
    def used_bytes(self) -> int:
        """The bytes in flight."""
        return self._bytes_max - self._bytes

    def enter(self, size_bytes: int) -> bool:
        """Whether one more may begin; the last one may exceed the bytes."""
        if self._items <= 0 or self._bytes <= 0:
            return False
        self._items -= 1
        self._bytes -= size_bytes
        return True

    def leave(self, size_bytes: int) -> None:
        """One that was let in has ended."""
        self._items += 1
        self._bytes += size_bytes

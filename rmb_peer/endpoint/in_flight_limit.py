"""A non-blocking limit on the number and total size of items in flight."""


class InFlightLimit:
    """A non-blocking semaphore that counts both items and bytes in flight."""

    def __init__(self, items_max: int, bytes_max: int) -> None:
        self._items, self._bytes = items_max, bytes_max
        self._bytes_max = bytes_max

    @property
    def used_bytes(self) -> int:
        """The total bytes of the in-flight messages that currently count against this limit."""
        return self._bytes_max - self._bytes

    def enter(self, size_bytes: int) -> bool:
        """Reserve capacity for one item; return false if none is left. The last item may exceed the byte limit."""
        if self._items <= 0 or self._bytes <= 0:
            return False
        self._items -= 1
        self._bytes -= size_bytes
        return True

    def leave(self, size_bytes: int) -> None:
        """Release the capacity that `enter` reserved for one item."""
        self._items += 1
        self._bytes += size_bytes

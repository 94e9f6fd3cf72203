"""A bounds-checked decoder of SCALE, the blockchain's binary encoding, for the types in twin records. No I/O.

Malformed input raises `BadScale`. Only lengths that the chain can store are accepted, so that a few bytes cannot
declare a gigabyte.
"""


class BadScale(ValueError):
    """The bytes are not a valid value of the expected type in SCALE, the blockchain's binary encoding."""


class Reader:
    """A cursor that reads consecutive values from a byte string in SCALE, the blockchain's binary encoding."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def take(self, count: int) -> bytes:
        """Read the next `count` bytes.

        Raises:
            BadScale: fewer bytes remain.
        """
        end = self._at + count
        if end > len(self._data):
            raise BadScale(f"it ends after {len(self._data)} bytes, {end} were expected")
        piece = self._data[self._at : end]
        self._at = end
        return piece

    def u32(self) -> int:
        """Read a little-endian u32.

        Raises:
            BadScale: fewer than four bytes remain.
        """
        return int.from_bytes(self.take(4), "little")

    def compact(self, most: int) -> int:
        """Read a variable-length ("compact") integer; the two lowest bits of its first byte select its length.

        Raises:
            BadScale: it is greater than `most`, or truncated.
        """
        first = self.take(1)[0]
        mode = first & 3
        if mode == 3:
            number = int.from_bytes(self.take((first >> 2) + 4), "little")
        else:
            more = self.take((0, 1, 3)[mode])
            number = int.from_bytes(bytes([first]) + more, "little") >> 2
        if number > most:
            raise BadScale(f"a length of {number}, at most {most} is possible")
        return number

    def text(self, most: int) -> bytes:
        """Read a length-prefixed byte string of at most `most` bytes.

        Raises:
            BadScale: it is longer, or truncated.
        """
        return self.take(self.compact(most))

    def optional_text(self, most: int) -> bytes | None:
        """Read an optional byte string of at most `most` bytes; return `None` if its leading flag byte marks it as
        absent.

        Raises:
            BadScale: the flag is not 0 or 1, or the string is invalid.
        """
        flag = self.take(1)[0]
        if flag > 1:
            raise BadScale(f"an optional value begins with {flag}, 0 or 1 was expected")
        return self.text(most) if flag else None

    def end(self) -> None:
        """Check that all input has been consumed.

        Raises:
            BadScale: bytes remain.
        """
        if self._at != len(self._data):
            raise BadScale(f"{len(self._data) - self._at} bytes are left over")

"""Splitting of a byte stream into lines, in bounded memory. No I/O."""


class LineSplitter:
    """Splitter of a byte stream into lines.

    A line is returned as soon as it is longer than `bytes_max`, so that the caller can reject even an endless one.
    Its remainder is discarded.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._rest = bytearray()

    def is_within_line(self) -> bool:
        """Return whether an incomplete line is buffered."""
        return bool(self._rest)

    def rest(self) -> bytes:
        """Return the incomplete line, or the start of an oversized one."""
        return bytes(self._rest)

    def feed(self, chunk: bytes) -> list[bytes]:
        """Return the lines that `chunk` completes. An empty chunk means EOF and flushes an unterminated last line."""
        *lines, rest = (chunk or b"\n" * bool(self._rest)).split(b"\n")
        if lines and self._rest:
            lines[:1] = [] if self._is_oversized() else [self.rest() + lines[0]]
            self._rest.clear()
        if not self._is_oversized():
            self._rest += rest
            if self._is_oversized():
                lines.append(self.rest())
        return lines

    def _is_oversized(self) -> bool:
        return len(self._rest) > self._bytes_max

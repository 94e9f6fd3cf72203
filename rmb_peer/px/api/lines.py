"""Lines of JSON: writing one, and splitting received bytes. No I/O."""

import orjson


class LineSplitter:
    """Splitter of a byte stream into lines.

    An oversized line is truncated to save memory, but stays longer than `bytes_max`, so that the caller can reject it.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._rest = bytearray()

    def is_within_line(self) -> bool:
        """Return whether an incomplete line is buffered."""
        return bool(self._rest)

    def rest(self) -> bytes:
        """Return the incomplete line."""
        return bytes(self._rest)

    def feed(self, chunk: bytes) -> list[bytes]:
        """Return the lines that `chunk` completes. An empty chunk means EOF and flushes an unterminated last line."""
        *lines, rest = (chunk or b"\n" * bool(self._rest)).split(b"\n")
        if lines and self._rest:
            lines[0] = bytes(self._rest) + lines[0]
            self._rest.clear()
        if len(self._rest) <= self._bytes_max:
            self._rest += rest
        return lines


def json_line(content: object) -> bytes:
    """Encode `content` as JSON, followed by a line feed."""
    return orjson.dumps(content, option=orjson.OPT_APPEND_NEWLINE)

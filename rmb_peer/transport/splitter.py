"""Fast Sans-I/O parser for the plain frames of a WebSocket (RFC 6455, 5.2).

Plain frames are unfragmented binary messages, pings and pongs: all that an open connection normally sends. Fragments,
text, Close and invalid bytes are passed through unchanged as `RAW`, for `websockets` to parse. After an oversized or
invalid frame all input is passed through, and no memory is allocated for the announced size.
"""

from struct import Struct

try:
    from websockets.speedups import apply_mask as apply_mask
except ImportError:  # on machines for which `websockets` has no wheel
    from websockets.utils import apply_mask as apply_mask

RAW = 0
"""Label for WebSocket bytes that this fast parser leaves to the fallback parser, that of `websockets`.

In the results it takes the place of a frame's first header byte.
"""

BINARY = 0x82
PING = 0x89
PONG = 0x8A
"""First bytes of unfragmented binary, ping and pong frames: FIN is set, and no extension bit."""

CONTROL_BYTES_MAX = 125
"""Maximum payload size of a control frame (RFC 6455, 5.5)."""

_FIN = 0x80
_OPCODE = 0x0F
_CONTINUATION = 0x0
_TEXT = 0x1
_BINARY = 0x2
_CLOSE = 0x88
_MASKED = 0x80
_LENGTH = 0x7F
_LENGTH_16 = 126
_LENGTH_64 = 127
_RESERVED = 0x70
_KEY_BYTES = 4
_UINT16 = Struct("!H")
_UINT64 = Struct("!Q")
_OPCODES = frozenset((_CONTINUATION, _TEXT, _BINARY, _CLOSE & _OPCODE, PING & _OPCODE, PONG & _OPCODE))
_PLAIN = frozenset((BINARY, PING, PONG))


class Splitter:
    """Incremental WebSocket parser for the common frames: unfragmented binary messages, pings and pongs.

    It returns all other input unparsed, labelled `RAW`, for the fallback parser.
    """

    __slots__ = ("_first", "_fragments", "_head", "_key", "_left", "_mask", "_max", "_over", "_payload", "_raw_left")

    def __init__(self, message_bytes_max: int, *, masked: bool = True) -> None:
        """Create a parser for the bytes that follow the WebSocket handshake.

        Messages over `message_bytes_max` are not parsed, but returned with the label `RAW` for the fallback parser.
        `masked` says whether the frames come from a client, which masks them. A server must not.
        """
        self._mask = _MASKED if masked else 0
        self._max = message_bytes_max
        self._head = b""
        """Bytes of an incomplete frame header."""
        self._payload: bytearray | None = None
        """Payload received so far of an incomplete binary, ping or pong frame."""
        self._left = 0
        self._first = 0
        self._key = b""
        self._raw_left = 0
        """Number of bytes still missing from the frame that is being passed to the fallback parser as `RAW`."""
        self._fragments = False
        self._over = False

    @property
    def held_bytes(self) -> int:
        """The number of bytes buffered for an incomplete frame; never more than were received."""
        return len(self._head) + (0 if self._payload is None else len(self._payload))

    def pass_all_on(self) -> None:
        """Stop parsing WebSocket frames, because the connection is closing. `feed` returns further input unparsed."""
        self._over = True
        self._payload = None
        self._head = b""

    def feed(self, data: bytes) -> list[tuple[int, bytes]]:
        """Parse received bytes into WebSocket frames.

        Returns:
            in order: (first header byte, payload) for each unfragmented binary, ping or pong frame, and (`RAW`, bytes)
                for all other data, which the fallback parser must handle.
        """
        if self._over:
            return [(RAW, data)]
        found: list[tuple[int, bytes]] = []
        at = 0
        if self._payload is not None:
            at = self._left
            if len(data) < at:
                self._payload += data
                self._left -= len(data)
                return found
            self._payload += data[:at] if at < len(data) else data
            found.append((self._first, apply_mask(self._payload, self._key) if self._mask else bytes(self._payload)))
            self._payload = None
        elif self._raw_left:
            at = self._raw_left
            found.append((RAW, data[:at]))
            if len(data) <= at:
                self._raw_left -= len(data)
                return found
            self._raw_left = 0
        elif self._head:
            data = self._head + data
            self._head = b""
        self._split(data, at, found)
        return found

    def _split(self, data: bytes, at: int, found: list[tuple[int, bytes]]) -> None:
        """Parse the frames in `data` from offset `at`, and append them to `found` as (first header byte, payload)."""
        end = len(data)
        mask = self._mask
        while at < end:
            if end - at < 2:
                self._head = data[at:]
                return
            first = data[at]
            second = data[at + 1]
            size_bytes = second & _LENGTH
            start = at + 2
            if size_bytes >= _LENGTH_16:
                start += 2 if size_bytes == _LENGTH_16 else 8
                if end < start:
                    self._partial_header(data[at:], found)
                    return
                size_bytes = (_UINT16 if size_bytes == _LENGTH_16 else _UINT64).unpack_from(data, at + 2)[0]
            if mask:
                start += _KEY_BYTES
            stop = start + size_bytes
            if (
                first not in _PLAIN
                or second & _MASKED != mask
                or size_bytes > (self._max if first == BINARY else CONTROL_BYTES_MAX)
                or (self._fragments and first == BINARY)
            ):
                if not self._allowed(first, second, size_bytes):
                    self.pass_all_on()
                    found.append((RAW, data[at:]))
                    return
                found.append((RAW, data[at:stop]))
                self._raw_left = max(0, stop - end)
            elif stop <= end:
                payload = data[start:stop]
                found.append((first, apply_mask(payload, data[start - _KEY_BYTES : start]) if mask else payload))
            elif end < start:
                self._head = data[at:]
                return
            else:
                self._first = first
                self._key = data[start - _KEY_BYTES : start]
                self._left = stop - end
                self._payload = bytearray(data[start:])
            at = stop

    def _partial_header(self, head: bytes, found: list[tuple[int, bytes]]) -> None:
        """Keep an incomplete frame header (`head`) until the rest of the length field arrives.

        If `head` is already invalid, stop parsing. `head` is then appended to `found` with the label `RAW`, for the
        fallback parser.
        """
        if head[1] & _MASKED == self._mask and head[0] & _OPCODE in _OPCODES:
            self._head = head
        else:
            self.pass_all_on()
            found.append((RAW, head))

    def _allowed(self, first: int, second: int, size_bytes: int) -> bool:
        """Return whether a WebSocket header is a valid header of a text frame, a binary frame or a message fragment.

        If so, only that frame goes to the fallback parser. Otherwise all remaining input does. This method also tracks
        whether a fragmented message is in progress.

        `first` and `second` are the header's first two bytes, and `size_bytes` is the payload length.
        """
        opcode = first & _OPCODE
        if second & _MASKED != self._mask or first & _RESERVED or size_bytes > self._max or first == _CLOSE:
            return False
        if opcode == _CONTINUATION and self._fragments:
            self._fragments = not first & _FIN
            return True
        if opcode in (_TEXT, _BINARY) and not self._fragments:
            self._fragments = not first & _FIN
            return True
        return False
